//! Single keys from the standard input, without Enter.

use std::{
    io::{self, IsTerminal, Read},
    sync::mpsc::SyncSender,
    thread,
};

use rustix::{
    process::getpgrp,
    termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcgetpgrp, tcsetattr},
};

const ESCAPE: u8 = 0x1b;

/// Restores the terminal when it is dropped.
pub(super) struct Keyboard(Option<Termios>);

impl Keyboard {
    /// Sends each byte of the standard input to `keys`, until the input ends.
    pub(super) fn listen(keys: SyncSender<u8>) -> Self {
        let input = io::stdin();
        // A background job must not touch its terminal, or the system suspends it.
        if input.is_terminal() && tcgetpgrp(&input).ok() != Some(getpgrp()) {
            return Self(None);
        }

        let before = tcgetattr(&input).ok();
        if let Some(mut modes) = before.clone() {
            modes.local_modes -= LocalModes::ICANON | LocalModes::ECHO;
            // If this fails, the user has to press Enter after each key.
            let _ = tcsetattr(&input, OptionalActions::Now, &modes);
        }

        thread::spawn(move || {
            let mut bytes = [0; 64];
            while let Ok(len @ 1..) = input.lock().read(&mut bytes) {
                // Ignore escape sequences, such as function keys: their letters would start scenes.
                bytes[..len].iter().take_while(|key| **key != ESCAPE).for_each(|key| _ = keys.send(*key));
            }
        });
        Self(before)
    }
}

impl Drop for Keyboard {
    fn drop(&mut self) {
        if let Some(modes) = &self.0 {
            let _ = tcsetattr(io::stdin(), OptionalActions::Now, modes);
        }
    }
}
