//! Checks that a client is sent exactly one whole reply for each command, whatever its route. Only
//! builds with debug assertions have the check; in others it takes neither memory nor time.

use engine::args::Args;
use engine::command::property::Property;
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::SETS_REPLY_MODE;
use engine::command::table::find_command;

use super::tunnel::scanner::{ScanResult, Scanner};

/// Empty without debug assertions.
#[derive(Debug, Default)]
pub(crate) struct ReplyCheck([Balance; cfg!(debug_assertions) as usize]);

#[derive(Debug, Default)]
struct Balance {
    scanner: Scanner,
    /// Commands minus replies.
    owed_replies: i64,
    /// After an irregular command, replies are only checked to be whole.
    is_irregular: bool,
    /// CLIENT REPLY inside a transaction leaves elements out of EXEC's array.
    may_lack_elements: bool,
}

impl ReplyCheck {
    /// Records a command from the client.
    #[inline(always)]
    pub(crate) fn on_command(&mut self, args: Args<'_>) {
        for balance in &mut self.0 {
            balance.owed_replies += 1;
            balance.is_irregular |= find_command(args)
                .is_ok_and(|spec| spec.is_subscribe() || spec.is(Property::IrregularReplies));
        }
    }

    /// Records that a command has been added to a transaction.
    #[inline(always)]
    pub(crate) fn on_queued(&mut self, spec: &CommandSpec) {
        for balance in &mut self.0 {
            balance.may_lack_elements |= spec.has(SETS_REPLY_MODE);
        }
    }

    /// Corrects the count for commands that bypass [`Self::on_command`], or pass it twice.
    #[inline(always)]
    pub(crate) fn adjust(&mut self, commands: i64) {
        self.0.iter_mut().for_each(|balance| balance.owed_replies += commands);
    }

    /// Checks bytes that are sent. `is_idle`: all commands have ended, and these are their last.
    pub(crate) fn on_send<'a>(
        &mut self,
        parts: impl IntoIterator<Item = &'a [u8]>,
        is_idle: bool,
    ) -> Result<(), &'static str> {
        self.0.first_mut().map_or(Ok(()), |balance| balance.check(parts, is_idle))
    }
}

impl Balance {
    fn check<'a>(
        &mut self,
        parts: impl IntoIterator<Item = &'a [u8]>,
        is_idle: bool,
    ) -> Result<(), &'static str> {
        for mut rest in parts {
            while !rest.is_empty() {
                let (used, result) = self.scanner.scan(rest);
                match result {
                    ScanResult::Reply { .. } => self.owed_replies -= 1,
                    ScanResult::Part | ScanResult::Push => {}
                    ScanResult::Inner(_) | ScanResult::Broken => return Err("invalid RESP"),
                }
                rest = &rest[used..];
            }
        }
        match self.owed_replies {
            _ if !is_idle || self.may_lack_elements => Ok(()),
            _ if !self.scanner.is_between() => Err("an incomplete reply"),
            1.. if !self.is_irregular => Err("too few replies"),
            ..=-1 if !self.is_irregular => Err("too many replies"),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_commands_need_two_whole_replies() {
        for (sent, expected) in [
            ("*1\r\n:1\r\n>1\r\n+push\r\n$2\r\nab\r\n", Ok(())),
            ("*2\r\n:1\r\n+PONG\r\n", Err("too few replies")),
            ("*1\r\n:1\r\n:2\r\n+PONG\r\n", Err("too many replies")),
            ("+PONG\r\n*2\r\n:1\r\n", Err("an incomplete reply")),
            ("+PONG\r\nPONG\r\n", Err("invalid RESP")),
        ] {
            let mut balance = Balance { owed_replies: 2, ..Balance::default() };
            assert_eq!(balance.check(sent.as_bytes().chunks(3), true), expected, "{sent}");
        }
    }
}
