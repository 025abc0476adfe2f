//! The two kinds of Lua code that can keep a node busy, and their errors.

use serde::{Deserialize, Serialize};

use crate::error::CommandError;

/// A script or a function.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// A script: SCRIPT KILL ends it.
    Script,
    /// A function: FUNCTION KILL ends it.
    Function,
}

impl Kind {
    /// The `BUSY` error for commands that would have to wait for the script or function.
    pub const fn busy_error(self) -> CommandError {
        CommandError::coded(match self {
            Self::Script => "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.",
            Self::Function => {
                "BUSY Redis is busy running a script. You can only call FUNCTION KILL or SHUTDOWN NOSAVE."
            }
        })
    }

    /// The error that the caller of a killed script or function gets.
    pub const fn killed_message(self) -> &'static str {
        match self {
            Self::Script => "ERR Script killed by user with SCRIPT KILL.",
            Self::Function => "ERR Script killed by user with FUNCTION KILL.",
        }
    }
}
