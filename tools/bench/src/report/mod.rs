//! Results as text, JSON, CSV and HTML. Each form takes one run, or two to compare.
//!
//! - [`results`]: the data. `tables`, [`units`]: their words. [`html`], `plot`: the page.

pub(crate) mod html;
mod plot;
pub(crate) mod results;
mod tables;
#[cfg(test)]
mod tests;
pub(crate) mod units;

use results::{Figures, Run};
use tables::Table;

pub(crate) fn text(runs: &[Run]) -> String {
    let lines = |lines: Vec<String>| lines.into_iter().map(|it| it + "\n").collect::<String>();
    if let Some((table, notes)) = tables::comparison(runs) {
        return aligned(&table) + &lines(notes) + &lines(tables::all_alarms(runs));
    }
    let one = |run| {
        let (table, notes) = (aligned(&tables::stages(run)), lines(tables::notes(run)));
        format!("{}\n\n{table}\n{notes}{}", tables::setup(run), lines(tables::alarms(run)))
    };
    runs.iter().map(one).collect()
}

/// An object for one run, an array for two.
pub(crate) fn json(runs: &[Run]) -> String {
    let text = match runs {
        [run] => serde_json::to_string_pretty(run),
        runs => serde_json::to_string_pretty(runs),
    };
    text.expect("all keys of maps are texts") + "\n"
}

pub(crate) fn csv(runs: &[Run]) -> String {
    let latencies = Figures::LATENCIES.map(|name| name.replace('.', "_") + "_us").join(",");
    let mut text = format!(
        "run,stage,offered_per_second,operation,done,per_second,errors,misses,{latencies}\n"
    );
    let quoted = |text: &str| format!("\"{}\"", text.replace('"', "\"\""));
    for (run, name) in runs.iter().zip(tables::names(runs)) {
        for (number, stage) in (1..).zip(&run.stages) {
            let offered = stage.offered_per_second.map(|it| it.to_string()).unwrap_or_default();
            for figures in [&stage.all].into_iter().chain(&stage.operations) {
                let Figures { done, per_second, errors, misses, .. } = figures;
                text += &format!(
                    "{},{number},{offered},{},{done},{per_second:.1},{errors},{misses},{}\n",
                    quoted(&name),
                    quoted(&figures.name),
                    figures
                        .latencies_us()
                        .map(|it| it.map(|us| us.to_string()).unwrap_or_default())
                        .join(",")
                );
            }
        }
    }
    text
}

fn aligned(table: &Table) -> String {
    let width = |column: usize| table.iter().map(|row| row[column].chars().count()).max();
    let cell = |(column, text): (usize, &String)| match (column, width(column).unwrap_or(0)) {
        (0 | 1, width) => format!("{text:<width$}"),
        (_, width) => format!("{text:>width$}"),
    };
    let line = |row: &Vec<String>| row.iter().enumerate().map(cell).collect::<Vec<_>>().join("  ");
    table.iter().map(|row| line(row).trim_end().to_owned() + "\n").collect()
}
