//! Tests of the client against scripted nodes that misbehave.

mod faults;
mod node;
mod reads;
mod redirects;
mod scripts;
mod spans;
mod tables;
