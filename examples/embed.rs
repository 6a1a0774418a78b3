//! Embeds Quipu in a program: runs a few jobs on an in-process cluster with two slots, which opens no sockets.
//!
//! Run it with `cargo run --example embed`. Its output is in `examples/embed.expected`.

#![allow(clippy::print_stdout)] // The example prints its results.

use quipu::{Cluster, Error, EvalResult, Sample, Sweep};

#[tokio::main]
async fn main() -> Result<(), Error> {
    // The cluster stops when its last handle is dropped. `Cluster::connect` returns the same type for a remote cluster.
    let cluster = Cluster::embedded(2).await?;

    println!("formulas");
    let formulas = ["10 + 2 * 3", "7 / 2", "7 / 2.0", "1 / 0"];
    for (formula, outcome) in formulas.iter().zip(cluster.eval(formulas).await?) {
        match outcome.result {
            EvalResult::Value { value, .. } => println!("  {formula} is {value}"),
            EvalResult::Failed { error } => println!("  {formula} fails: {}", error.code),
        }
    }

    println!("a grid, row by row");
    let grid = Sweep::new("x * y").over("x=1,2").over("y=0.5,1.5").column("area").run(&cluster).await?;
    for row in grid.rows() {
        println!("  {}", row?);
    }

    println!("a grid, reduced");
    let parabola = Sweep::new("x * (10 - x)").over("x=0:11:1").reduce("sum,max,argmax").run(&cluster).await?;
    for reduction in ["sum", "max", "argmax"] {
        println!("  {reduction} {}", parabola.reduction(reduction).unwrap_or_default());
    }

    println!("random draws");
    let pi = Sample::new("if(x*x + y*y <= 1.0, 4.0, 0.0)", 100_000)
        .draw("x=uniform(0,1)")
        .draw("y=uniform(0,1)")
        .seed(7)
        .reduce("mean")
        .run(&cluster)
        .await?;
    println!("  mean {} of {} draws", pi.reduction("mean").unwrap_or_default(), pi.job().rows_done);
    Ok(())
}
