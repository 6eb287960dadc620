//! Takes secrets out of the command line, which every local user can read in the process list.

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::sync::OnceLock;

/// `arg_start` in proc_pid_stat(5), counted from the field after the program's name.
const START_FIELD: usize = 48 - 3;

/// The arguments as they were given, for a program that this one starts.
pub fn original() -> &'static [OsString] {
    static ORIGINAL: OnceLock<Vec<OsString>> = OnceLock::new();
    ORIGINAL.get_or_init(|| std::env::args_os().collect())
}

/// Overwrites the values of secret flags, and URLs with a login. Call it after parsing the
/// arguments, and before the process stops being dumpable. `is_secret` gets a flag's name.
pub fn hide_secrets(is_secret: impl Fn(&str) -> bool) -> io::Result<()> {
    let words = Vec::from_iter(original().iter().map(|word| word.as_bytes()));
    let masked = mask(&words, is_secret).join(&0);
    if masked == words.join(&0) {
        return Ok(());
    }
    let stat = std::fs::read("/proc/self/stat")?;
    let fields = stat.rsplit(|byte| *byte == b')').next().unwrap_or_default();
    let start = String::from_utf8_lossy(fields).split_whitespace().nth(START_FIELD).map(str::parse);
    let start: u64 = start.and_then(Result::ok).ok_or(io::ErrorKind::InvalidData)?;
    let memory = std::fs::File::options().read(true).write(true).open("/proc/self/mem")?;
    // A loader or an emulator may have arguments of its own in front of the program's.
    let mut present = std::fs::read("/proc/self/cmdline")?;
    present.pop();
    let offset = present.strip_suffix(&words.join(&0)[..]).ok_or(io::ErrorKind::InvalidData)?.len();
    memory.write_all_at(&masked, start + offset as u64)
}

/// A secret flag takes its next word, and all further ones up to the next flag.
fn mask(words: &[&[u8]], is_secret: impl Fn(&str) -> bool) -> Vec<Vec<u8>> {
    let (mut is_in_secret, mut lacks_value) = (false, false);
    let mask_word = |word: &&[u8]| {
        let is_flag = word.starts_with(b"--") && !std::mem::take(&mut lacks_value);
        let mut kept = 0;
        lacks_value = false;
        if is_flag {
            let end = word.iter().position(|byte| b"= ".contains(byte));
            is_in_secret = is_secret(&String::from_utf8_lossy(&word[2..end.unwrap_or(word.len())]));
            lacks_value = is_in_secret && end.is_none();
            kept = end.map_or(word.len(), |end| end + 1);
        }
        let has_login = word.windows(3).any(|it| it == b"://") && word.contains(&b'@');
        let mut word = word.to_vec();
        if is_in_secret || has_login {
            word[kept..].fill(b'*');
        }
        word
    };
    words.iter().map(mask_word).collect()
}
