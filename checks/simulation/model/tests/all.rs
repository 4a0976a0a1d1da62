//! Short searches and random walks of the model checker.

mod bounded;
mod walks;
