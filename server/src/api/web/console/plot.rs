// SPDX-License-Identifier: Apache-2.0
//! A small plot of one metric over time.
//!
//! Owns      the coordinates of its line, and the tick labels of its axis.
//! Holds     the axis begins at 0, and ends at a round number.
//! Never     writes markup: the template does.

/// The `viewBox` of the template.
const WIDTH: f64 = 300.0;
const HEIGHT: f64 = 60.0;

pub(super) struct Plot {
    pub title: &'static str,
    pub newest: String,
    pub highest: String,
    /// The top of the axis, and its middle.
    pub marks: [String; 2],
    /// Empty with fewer than two values.
    pub points: String,
}

/// Returns the lowest of 2, 4, 10, 20, 40 and so on that is not below `value`. Its half is round too.
fn round_up(value: f64) -> f64 {
    let power = 10_f64.powf(value.max(2.0).log10().floor());
    [1.0, 2.0, 4.0, 10.0]
        .map(|step| step * power)
        .into_iter()
        .find(|top| *top >= value.max(2.0))
        .unwrap_or(value)
}

impl Plot {
    pub(super) fn new(title: &'static str, values: &[f64], format: fn(f64) -> String) -> Plot {
        let highest = values.iter().copied().fold(0.0, f64::max);
        let top = round_up(highest);
        let point = |(at, value): (usize, &f64)| {
            let x = WIDTH * at as f64 / (values.len() - 1) as f64;
            let y = HEIGHT * (1.0 - value / top);
            format!("{x:.1},{y:.1} ")
        };
        let points =
            if values.len() > 1 { values.iter().enumerate().map(point).collect() } else { String::new() };
        Plot {
            title,
            newest: values.last().copied().map_or("–".into(), format),
            highest: format(highest),
            marks: [top, top / 2.0].map(format),
            points,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_axis_ends_at_a_round_number_above_the_line() {
        assert_eq!([0.0, 2.0, 2.1, 10.0, 11.0, 4_001.0].map(round_up), [2.0, 2.0, 4.0, 10.0, 20.0, 10_000.0]);
        let plot = Plot::new("", &[0.0, 15.0, 10.0], |value| value.to_string());
        assert_eq!(plot.marks, ["20", "10"]);
        assert_eq!(plot.points, "0.0,60.0 150.0,15.0 300.0,30.0 ");
    }
}
