// SPDX-License-Identifier: Apache-2.0
//! Model checking of the agreement and of the undo, with `stateright`.

mod agreement;
mod undo;
