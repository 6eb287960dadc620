//! An SVG line plot with a legend.

/// A plot is drawn once for each width of a screen, so that its text keeps its size. The page's
/// style shows one, by these classes.
const WIDTHS: [(&str, f64); 3] = [("wide", 960.0), ("middle", 620.0), ("narrow", 360.0)];
const HEIGHT: f64 = 320.0;

/// The area of the lines. Two rows of labels lie above it.
const LEFT: f64 = 56.0;
const RIGHT_MARGIN: f64 = 26.0;
const TOP: f64 = 38.0;
const BOTTOM: f64 = HEIGHT - 44.0;

/// The mean width of a letter.
const CHAR_WIDTH: f64 = 7.0;

/// From the colour-blind-safe Okabe-Ito palette.
const COLOURS: [&str; 7] =
    ["#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00", "#56b4e9", "#888888"];
const DASHES: [&str; 4] = ["none", "7 4", "2 3", "10 3 2 3"];

/// Dash style of guide lines, which are not measurements.
pub(crate) const DASH_OF_GUIDES: usize = 3;

/// Lines with at most this many points get markers.
const DOTS_MAX: usize = 16;

pub(super) struct Axis {
    pub title: &'static str,
    pub scale: Scale,
    pub show: fn(f64) -> String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scale {
    /// From 0.
    Linear,
    /// The nines of a percentile, from 0: a tick at the median and at each whole number.
    Nines,
    Logarithmic,
}

pub(super) struct Line {
    pub name: String,
    pub colour: usize,
    pub dash: usize,
    /// The line breaks at points that cannot be plotted, such as [`GAP`].
    pub points: Vec<(f64, f64)>,
}

pub(crate) const GAP: (f64, f64) = (f64::NAN, f64::NAN);

/// A range of x.
pub(super) struct Span {
    pub range: (f64, f64),
    /// The CSS class of the background.
    pub class: &'static str,
    /// The text above the span.
    pub label: String,
}

/// A vertical line with a label, at the end of a band if it has a start.
pub(super) struct Mark {
    pub from: Option<f64>,
    pub x: f64,
    pub label: &'static str,
    pub text: String,
    pub colour: usize,
}

pub(super) struct Plot {
    pub title: &'static str,
    pub x: Axis,
    pub y: Axis,
    pub lines: Vec<Line>,
    pub marks: Vec<Mark>,
    pub spans: Vec<Span>,
    /// Points that are crossed out.
    pub crosses: Vec<(f64, f64)>,
    /// The minimum extent of the x axis.
    pub x_most: f64,
    /// Explains symbols that the legend omits.
    pub caption: String,
}

pub(crate) fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

impl Plot {
    pub(super) fn new(title: &'static str, x: Axis, y: Axis, lines: Vec<Line>) -> Plot {
        let (marks, spans, crosses, x_most, caption) = Default::default();
        Plot { title, x, y, lines, marks, spans, crosses, x_most, caption }
    }

    /// Nothing if there is no point.
    pub(super) fn html(mut self) -> String {
        let can_plot = |(x, y): &(f64, f64)| self.x.can_plot(*x) && self.y.can_plot(*y);
        self.lines.retain(|line| line.points.iter().any(can_plot));
        if self.lines.is_empty() {
            return String::new();
        }
        let legend = self.lines.iter().map(|line| {
            let sample = format!("<path d='M0 5H26' {}/>", line.stroke());
            format!(
                "<span><svg width='26' height='10'>{sample}</svg> {}</span>",
                escape(&line.name)
            )
        });
        let caption = match &*self.caption {
            "" => String::new(),
            text => format!("<br><small>{}</small>", escape(text)),
        };
        format!(
            "<h2>{}</h2>\n{}<p class='legend'>{}{caption}</p>\n",
            self.title,
            WIDTHS.map(|(class, width)| self.svg(class, width)).concat(),
            legend.collect::<String>(),
        )
    }

    fn can_plot(&self, (x, y): &(f64, f64)) -> bool {
        self.x.can_plot(*x) && self.y.can_plot(*y)
    }

    fn svg(&self, class: &str, width: f64) -> String {
        let points =
            || self.lines.iter().flat_map(|line| &line.points).filter(|it| self.can_plot(it));
        let x_values = points().map(|it| it.0).chain([self.x_most]);
        let xs = Ruler::new(self.x.scale, x_values, (LEFT, width - RIGHT_MARGIN));
        let ys = Ruler::new(self.y.scale, points().map(|it| it.1), (BOTTOM, TOP));
        let mut svg = self.draw_spans(&xs) + &self.grid(&xs, &ys) + &self.draw_marks(&xs);
        svg.extend(self.lines.iter().map(|line| self.draw(line, &xs, &ys)));
        for (x, y) in self.crosses.iter().filter(|it| self.can_plot(it)) {
            let (x, y) = (xs.to_pixel(*x), ys.to_pixel(*y));
            svg += &format!("<path class='cross' d='M{x} {y}m-6 -6l12 12m0 -12l-12 12'/>\n");
        }
        format!(
            "<svg class='plot {class}' viewBox='0 0 {width} {HEIGHT}' role='img' \
             aria-label='{}'>\n{svg}</svg>\n",
            self.title
        )
    }

    fn draw_spans(&self, xs: &Ruler) -> String {
        let (mut svg, mut row) = (String::new(), LabelRow::at(TOP - 5.0, xs));
        for Span { range, class, label } in &self.spans {
            let (from, to) = (xs.to_pixel(range.0), xs.to_pixel(range.1));
            svg += &format!("<path class='{class}' d='M{from} {TOP}H{to}V{BOTTOM}H{from}z'/>\n");
            svg += &row.label((from + to) / 2.0, label, "currentColor");
        }
        svg
    }

    fn grid(&self, xs: &Ruler, ys: &Ruler) -> String {
        let mut svg = String::new();
        let mut row = LabelRow::at(BOTTOM + 17.0, xs);
        let right = xs.pixels.1;
        for tick in &xs.ticks {
            let x = xs.to_pixel(*tick);
            svg += &format!("<path class='grid' d='M{x} {TOP}V{BOTTOM}'/>");
            svg += &row.label(x, &(self.x.show)(*tick), "currentColor");
        }
        for tick in &ys.ticks {
            let x = LEFT - 6.0;
            let y = ys.to_pixel(*tick);
            let text = (self.y.show)(*tick);
            svg += &format!("<path class='grid' d='M{LEFT} {y}H{right}'/>");
            svg += &format!("<text x='{x}' y='{y}' dy='4' text-anchor='end'>{text}</text>\n");
        }
        let x_title = LabelRow::at(HEIGHT - 6.0, xs).label(
            (LEFT + right) / 2.0,
            self.x.title,
            "currentColor",
        );
        let (x, y) = (LEFT - 6.0, TOP - 20.0);
        svg + &x_title
            + &format!("<text x='{x}' y='{y}' text-anchor='end'>{}</text>\n", self.y.title)
    }

    fn draw_marks(&self, xs: &Ruler) -> String {
        let (mut svg, mut row) = (String::new(), LabelRow::at(TOP - 20.0, xs));
        row.occupied.push((0.0, LEFT - 6.0));
        for Mark { from, x, label, text, colour } in &self.marks {
            let (from, x) = (xs.to_pixel(from.unwrap_or(*x)), xs.to_pixel(*x));
            let colour = COLOURS[colour % COLOURS.len()];
            svg += &format!(
                "<g><title>{label}: {}</title>\
                 <path d='M{from} {TOP}H{x}V{BOTTOM}H{from}z' fill='{colour}' opacity='.2'/>\
                 <path d='M{x} {TOP}V{BOTTOM}' stroke='{colour}' stroke-width='1.5' \
                 stroke-dasharray='4 3'/></g>\n",
                escape(text)
            );
            svg += &row.label((from + x) / 2.0, label, colour);
        }
        svg
    }

    fn draw(&self, line: &Line, xs: &Ruler, ys: &Ruler) -> String {
        let (mut svg, name) = (String::new(), escape(&line.name));
        for part in line.points.split(|it| !self.can_plot(it)).filter(|part| !part.is_empty()) {
            let placed =
                part.iter().map(|(x, y)| format!("{},{} ", xs.to_pixel(*x), ys.to_pixel(*y)));
            svg += &format!(
                "<polyline points='{}' {}><title>{name}</title></polyline>\n",
                placed.collect::<String>(),
                line.stroke()
            );
            let is_short = line.points.len() <= DOTS_MAX && line.dash != DASH_OF_GUIDES;
            for (x, y) in part.iter().filter(|_| is_short || part.len() == 1) {
                svg += &format!(
                    "<circle cx='{}' cy='{}' r='3' fill='{}'>\
                     <title>{name}: {} at {}</title></circle>",
                    xs.to_pixel(*x),
                    ys.to_pixel(*y),
                    COLOURS[line.colour % COLOURS.len()],
                    (self.y.show)(*y),
                    (self.x.show)(*x),
                );
            }
        }
        svg
    }
}

/// A row of labels. One that would touch an earlier one is left out.
struct LabelRow {
    y: f64,
    width: f64,
    occupied: Vec<(f64, f64)>,
}

impl LabelRow {
    fn at(y: f64, xs: &Ruler) -> LabelRow {
        LabelRow { y, width: xs.pixels.1 + RIGHT_MARGIN, occupied: Vec::new() }
    }

    fn label(&mut self, x: f64, text: &str, colour: &str) -> String {
        let half = text.chars().count() as f64 * CHAR_WIDTH / 2.0 + 1.0;
        let (x, y) = (x.min(self.width - half), self.y);
        if text.is_empty() || self.occupied.iter().any(|it| x - half < it.1 && it.0 < x + half) {
            return String::new();
        }
        self.occupied.push((x - half, x + half));
        let text = escape(text);
        format!(
            "<text x='{x:.1}' y='{y}' text-anchor='middle' style='fill:{colour}'>{text}</text>\n"
        )
    }
}

impl Axis {
    fn can_plot(&self, value: f64) -> bool {
        value.is_finite() && (value > 0.0 || value == 0.0 && self.scale != Scale::Logarithmic)
    }
}

impl Line {
    fn stroke(&self) -> String {
        let colour = COLOURS[self.colour % COLOURS.len()];
        let dash = DASHES[self.dash % DASHES.len()];
        format!("fill='none' stroke='{colour}' stroke-width='2' stroke-dasharray='{dash}'")
    }
}

/// An axis that is fitted to its values. It reaches to its last tick.
struct Ruler {
    is_logarithmic: bool,
    ticks: Vec<f64>,
    pixels: (f64, f64),
}

impl Ruler {
    fn new(scale: Scale, values: impl Iterator<Item = f64>, pixels: (f64, f64)) -> Ruler {
        let (min, max) = values.fold((f64::MAX, 1e-3_f64), |(a, b), it| (a.min(it), b.max(it)));
        let round = |factors: &'static [f64]| {
            (-4..16).flat_map(move |power| factors.iter().map(move |it| it * 10_f64.powi(power)))
        };
        let ticks = if scale == Scale::Logarithmic {
            let all: Vec<f64> =
                round(if max / min > 300.0 { &[1.0] } else { &[1.0, 2.0, 5.0] }).collect();
            let first = all.partition_point(|it| *it <= min).clamp(1, all.len() - 1) - 1;
            let last = all.partition_point(|it| *it < max).clamp(first + 1, all.len() - 1);
            all[first..=last].to_vec()
        } else if scale == Scale::Nines {
            let whole = 1..=(max - 1e-6).ceil().clamp(1.0, 16.0) as u32;
            [std::f64::consts::LOG10_2].into_iter().chain(whole.map(f64::from)).collect()
        } else {
            let steps_max = ((pixels.1 - pixels.0).abs() / 36.0).min(10.0);
            let fits = |step: &f64| max / step <= steps_max;
            let step = round(&[1.0, 2.0, 5.0]).find(fits).unwrap_or(max);
            (0..=(max / step - 1e-6).ceil() as u32).map(|it| f64::from(it) * step).collect()
        };
        Ruler { is_logarithmic: scale == Scale::Logarithmic, ticks, pixels }
    }

    fn to_pixel(&self, value: f64) -> f64 {
        let measure = |value: f64| if self.is_logarithmic { value.ln() } else { value };
        let first = if self.is_logarithmic { measure(self.ticks[0]) } else { 0.0 };
        let last = measure(self.ticks[self.ticks.len() - 1]);
        let share = ((measure(value) - first) / (last - first)).clamp(0.0, 1.0);
        ((self.pixels.0 + share * (self.pixels.1 - self.pixels.0)) * 10.0).round() / 10.0
    }
}
