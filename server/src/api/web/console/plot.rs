// SPDX-License-Identifier: Apache-2.0
//! A small plot of one figure over time.
//!
//! Owns      the coordinates of its line.
//! Never     writes markup: the template does.

/// The `viewBox` of the template.
const WIDTH: f64 = 300.0;
const HEIGHT: f64 = 60.0;
/// The line stays this far inside, so that its stroke is not cut.
const MARGIN: f64 = 2.0;

pub(super) struct Plot {
    pub title: &'static str,
    pub newest: String,
    pub highest: String,
    /// Empty with fewer than two values.
    pub points: String,
}

impl Plot {
    /// The axis begins at 0.
    pub fn new(title: &'static str, values: &[f64], format: fn(f64) -> String) -> Plot {
        let highest = values.iter().copied().fold(0.0, f64::max);
        let point = |(at, value): (usize, &f64)| {
            let share = if highest > 0.0 { value / highest } else { 0.0 };
            let (x, y) = (
                WIDTH * at as f64 / (values.len() - 1) as f64,
                (HEIGHT - 2.0 * MARGIN) * (1.0 - share) + MARGIN,
            );
            format!("{x:.1},{y:.1} ")
        };
        let points = values.iter().enumerate().filter(|_| values.len() > 1).map(point).collect();
        Plot {
            title,
            newest: values.last().copied().map_or("–".into(), format),
            highest: format(highest),
            points,
        }
    }
}
