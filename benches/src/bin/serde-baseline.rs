//! Prints the microseconds that `serde_json::Value` needs to parse, and to print, the document on
//! standard input. `peers/documents.py` compares the JSON commands with these.

use std::hint::black_box;
use std::time::Instant;

use serde_json::Value;

#[global_allocator]
static ALLOCATOR: allocator::Allocator = allocator::Allocator::new();

const ROUNDS: usize = 51;
const REPEATS: u32 = 200;

fn main() -> anyhow::Result<()> {
    let text = std::io::read_to_string(std::io::stdin())?;
    let value: Value = serde_json::from_str(&text)?;
    let parse_us = median_us(|| serde_json::from_str::<Value>(black_box(&text)));
    let print_us = median_us(|| serde_json::to_vec(black_box(&value)));
    println!("{parse_us} {print_us}");
    Ok(())
}

fn median_us<T>(work: impl Fn() -> T) -> f64 {
    let mut rounds = [(); ROUNDS].map(|()| {
        let start = Instant::now();
        (0..REPEATS).for_each(|_| drop(black_box(work())));
        start.elapsed()
    });
    rounds.sort();
    rounds[ROUNDS / 2].as_secs_f64() * 1e6 / f64::from(REPEATS)
}
