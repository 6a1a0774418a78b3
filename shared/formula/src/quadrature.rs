//! The Gauss-Legendre rule of `integrate`.

/// The number of points in one panel. The rule is exact for polynomials up to degree 63.
pub(super) const PANEL_POINTS: u64 = 32;

/// The nodes in the lower half of [0, 1] and their weights, correctly rounded. The upper half mirrors them.
const HALF_RULE: [(f64, f64); PANEL_POINTS as usize / 2] = [
    (0.0013680690752592183, 0.003509305004735048),
    (0.007194244227365833, 0.008137197365452835),
    (0.017618872206246784, 0.01269603265463103),
    (0.03254696203113015, 0.017136931456510716),
    (0.05183942211697394, 0.02141794901111334),
    (0.07531619313371501, 0.025499029631188087),
    (0.1027581020160288, 0.029342046739267772),
    (0.13390894062985517, 0.032911111388180925),
    (0.1684778665348924, 0.03617289705442425),
    (0.20614212137961885, 0.039096947893535156),
    (0.2465500455338853, 0.041655962113473374),
    (0.2893243619346823, 0.043826046502201906),
    (0.33406569885893617, 0.045586939347881945),
    (0.38035631887393145, 0.04692219954040228),
    (0.42776401920860174, 0.04781936003963743),
    (0.4758461671561308, 0.0482700442573639),
];

/// Returns the node in [0, 1] and the weight of point `step`, in a composite rule with `steps` points in all.
#[inline]
pub fn quadrature_point(step: u64, steps: u64) -> (f64, f64) {
    let (point, panels) = (step % PANEL_POINTS, (steps / PANEL_POINTS) as f64);
    let mirrored = PANEL_POINTS - 1 - point;
    let (node, weight) = HALF_RULE[point.min(mirrored) as usize];
    let node = if point < mirrored { node } else { 1.0 - node };
    (((step / PANEL_POINTS) as f64 + node) / panels, weight / panels)
}
