//! Orders to a server about its archive. Each waits for its result.

use std::io::Write;
use std::time::Duration;

use anyhow::{Error, Result, bail};
use archive::catalogue::Catalogue;

use super::location::Location;
use super::time;
use crate::ctl::status::{Server, command};

const PAUSE: Duration = Duration::from_millis(200);
const MARK_PAUSES_MAX: usize = 300;

pub fn mark(
    location: &Location,
    name: &str,
    server: &Server,
    out: &mut impl Write,
) -> Result<bool> {
    let find = |catalogue: Catalogue| catalogue.marks.into_iter().find(|mark| mark.0 == name);
    let (store, before) = location.open()?;
    if !before.is_whole() {
        bail!("the archive awaits a base, so this moment could not be restored");
    }
    if let Some((_, point)) = find(before) {
        bail!("this mark exists, at {}. Choose another name", time::utc(point.time_ms));
    }
    command(server, &["ARCHIVE", "MARK", name])?;
    for _ in 0..MARK_PAUSES_MAX {
        std::thread::sleep(PAUSE);
        if let Some((_, point)) = Catalogue::fetch(&*store).map_err(Error::msg)?.and_then(find) {
            writeln!(out, "{name} is restorable: {}", time::both(point.time_ms))?;
            return Ok(true);
        }
    }
    writeln!(out, "the mark has not reached {} in a minute; see INFO archive", location.archive)?;
    Ok(false)
}

pub fn rehearse(server: &Server, out: &mut impl Write) -> Result<bool> {
    command(server, &["ARCHIVE", "REHEARSE"])?;
    loop {
        let info = command(server, &["INFO", "archive"])?;
        let field =
            |name| info.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
        if field("archive_rehearsal_in_progress:") != "1" {
            let is_ok = field("archive_rehearsal_status:") == "ok";
            match is_ok {
                true => writeln!(out, "ok: the archive restores what this node has")?,
                false => writeln!(out, "FAILED: {}", field("archive_rehearsal_error:"))?,
            }
            return Ok(is_ok);
        }
        std::thread::sleep(PAUSE);
    }
}
