//! From runs to figures, and from figures to tables, files and a chart.

mod chart;
pub mod outcome;
pub mod results;
pub mod summary;
mod table;
