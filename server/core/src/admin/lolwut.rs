//! LOLWUT: a random picture, and the version.

use engine::args::Args;
use engine::number::parse_i64;
use engine::rng::Rng;

use crate::connection::Connection;
use crate::context::Context;

/// The default and maximum size of the picture.
const COLUMNS: i64 = 64;
const ROWS: i64 = 10;
const COLUMNS_MAX: i64 = 160;
const ROWS_MAX: i64 = 60;

/// The maximum number of drops that make rings.
const DROPS_MAX: u64 = 5;

/// From trough to crest.
const SHADES: &[char] = &[' ', '·', '-', '~', '=', '≈', '#'];

/// LOLWUT [VERSION n] [columns [rows]]. There is one picture, whichever version is asked for.
pub(crate) fn lolwut(context: &mut Context, connection: &mut Connection, args: Args<'_>) {
    let first_size_arg = if args.len() >= 3 && args.is(1, "version") { 3 } else { 1 };
    let mut numbers = Vec::new();
    for arg in args.iter_from(if first_size_arg == 3 { 2 } else { 1 }) {
        let Some(number) = parse_i64(arg) else {
            return connection.reply(|reply| {
                reply.error("ERR value is not an integer or out of range");
            });
        };
        numbers.push(number);
    }
    let sizes = if first_size_arg == 3 { &numbers[1..] } else { &numbers[..] };
    let columns = sizes.first().copied().unwrap_or(COLUMNS).clamp(1, COLUMNS_MAX);
    let rows = sizes.get(1).copied().unwrap_or(ROWS).clamp(1, ROWS_MAX);
    let mut text = draw_rings(&mut context.rng, columns as usize, rows as usize);
    let version = context.config.discovery.version_text();
    text += &format!("\nRings on a pond, and no two ponds alike. Redis ver. {version}\n");
    connection.reply(|reply| reply.verbatim(&text));
}

/// Rings on a pond into which a few drops fell.
fn draw_rings(rng: &mut Rng, columns: usize, rows: usize) -> String {
    let mut random_below = |limit: usize| rng.below(limit as u64 * 16) as f64 / 16.0;
    let count = 2 + random_below(DROPS_MAX as usize - 1) as usize;
    let drops: Vec<(f64, f64, f64)> = (0..count)
        .map(|_| (random_below(columns), random_below(rows), 0.5 + random_below(1)))
        .collect();
    let mut text = String::new();
    for row in 0..rows {
        for column in 0..columns {
            let height: f64 = drops
                .iter()
                .map(|(x, y, wave)| {
                    // A character is twice as high as wide.
                    let distance = (column as f64 - x).hypot(2.0 * (row as f64 - y));
                    (distance * wave).cos() / (1.0 + distance / 8.0)
                })
                .sum();
            let shade = (height + 1.0) / 2.0 * SHADES.len() as f64;
            text.push(SHADES[(shade.max(0.0) as usize).min(SHADES.len() - 1)]);
        }
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn picture_has_requested_size_and_depends_on_seed() {
        let draw = |seed| draw_rings(&mut Rng::new(seed), 40, 7);
        assert_eq!(draw(1).lines().map(|line| line.chars().count()).collect::<Vec<_>>(), [40; 7]);
        assert_eq!(draw(1), draw(1));
        assert_ne!(draw(1), draw(2));
    }
}
