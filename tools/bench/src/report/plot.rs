//! A plot of lines as SVG, with its legend.

const WIDTH: f64 = 960.0;
const HEIGHT: f64 = 320.0;

/// The area of the lines.
const LEFT: f64 = 70.0;
const RIGHT: f64 = WIDTH - 30.0;
const TOP: f64 = 24.0;
const BOTTOM: f64 = HEIGHT - 44.0;

/// Of the palette by Okabe and Ito, which those who lack a kind of cone tell apart.
const COLOURS: [&str; 7] =
    ["#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00", "#56b4e9", "#888888"];
const DASHES: [&str; 3] = ["none", "7 4", "2 3"];

/// A line with no more points shows each of them.
const DOTS_MAX: usize = 16;

pub struct Axis {
    pub title: &'static str,
    pub scale: Scale,
    pub show: fn(f64) -> String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Scale {
    /// From 0.
    Linear,
    /// From 0, with a tick at each whole number.
    Whole,
    Logarithmic,
}

pub struct Line {
    pub name: String,
    pub colour: usize,
    pub dash: usize,
    pub points: Vec<(f64, f64)>,
}

/// A vertical line with a label.
pub struct Mark {
    pub x: f64,
    pub label: &'static str,
    pub text: String,
    pub colour: usize,
}

pub struct Plot {
    pub title: &'static str,
    pub x: Axis,
    pub y: Axis,
    pub lines: Vec<Line>,
    pub marks: Vec<Mark>,
    /// Ranges of x on a grey ground.
    pub shades: Vec<(f64, f64)>,
}

pub fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

impl Plot {
    pub fn new(title: &'static str, x: Axis, y: Axis, lines: Vec<Line>) -> Plot {
        Plot { title, x, y, lines, marks: Vec::new(), shades: Vec::new() }
    }

    /// Nothing if there is no point.
    pub fn html(mut self) -> String {
        for line in &mut self.lines {
            line.points.retain(|(x, y)| self.x.takes(*x) && self.y.takes(*y));
        }
        self.lines.retain(|line| !line.points.is_empty());
        if self.lines.is_empty() {
            return String::new();
        }
        let points = || self.lines.iter().flat_map(|line| &line.points);
        let xs = Ruler::new(self.x.scale, points().map(|it| it.0), (LEFT, RIGHT));
        let ys = Ruler::new(self.y.scale, points().map(|it| it.1), (BOTTOM, TOP));
        let legend = self.lines.iter().map(|line| {
            let sample = format!("<path d='M0 5H26' {}/>", line.stroke());
            format!(
                "<span><svg width='26' height='10'>{sample}</svg> {}</span>",
                escape(&line.name)
            )
        });
        format!(
            "<h2>{0}</h2>\n<svg class='plot' viewBox='0 0 {WIDTH} {HEIGHT}' role='img' \
             aria-label='{0}'>\n{1}{2}{3}</svg>\n<p class='legend'>{4}</p>\n",
            self.title,
            self.grid(&xs, &ys),
            self.draw_marks(&xs),
            self.lines.iter().map(|line| self.draw(line, &xs, &ys)).collect::<String>(),
            legend.collect::<String>(),
        )
    }

    fn grid(&self, xs: &Ruler, ys: &Ruler) -> String {
        let mut svg = String::new();
        for (from, to) in &self.shades {
            let (from, to) = (xs.place(*from), xs.place(*to));
            svg += &format!("<path class='shade' d='M{from} {TOP}H{to}V{BOTTOM}H{from}z'/>\n");
        }
        for tick in &xs.ticks {
            let (x, y, text) = (xs.place(*tick), BOTTOM + 17.0, (self.x.show)(*tick));
            svg += &format!("<path class='grid' d='M{x} {TOP}V{BOTTOM}'/>");
            svg += &format!("<text x='{x}' y='{y}' text-anchor='middle'>{text}</text>\n");
        }
        for tick in &ys.ticks {
            let (x, y, text) = (LEFT - 8.0, ys.place(*tick), (self.y.show)(*tick));
            svg += &format!("<path class='grid' d='M{LEFT} {y}H{RIGHT}'/>");
            svg += &format!("<text x='{x}' y='{y}' dy='4' text-anchor='end'>{text}</text>\n");
        }
        let (x, y) = ((LEFT + RIGHT) / 2.0, HEIGHT - 6.0);
        svg + &format!("<text x='{x}' y='{y}' text-anchor='middle'>{}</text>", self.x.title)
            + &format!(
                "<text x='{}' y='11' text-anchor='end'>{}</text>\n",
                LEFT - 8.0,
                self.y.title
            )
    }

    fn draw_marks(&self, xs: &Ruler) -> String {
        let (mut svg, mut labelled) = (String::new(), Vec::<f64>::new());
        for Mark { x, label, text, colour } in &self.marks {
            let (x, colour, text) = (xs.place(*x), COLOURS[colour % COLOURS.len()], escape(text));
            svg += &format!(
                "<path d='M{x} {TOP}V{BOTTOM}' stroke='{colour}' stroke-width='1.5' \
                 stroke-dasharray='4 3'><title>{label}: {text}</title></path>\n"
            );
            if labelled.iter().all(|other| (other - x).abs() > 70.0) {
                labelled.push(x);
                svg += &format!(
                    "<text x='{x}' y='{TOP}' dy='-4' text-anchor='middle' style='fill:{colour}'>\
                     {label}</text>\n"
                );
            }
        }
        svg
    }

    fn draw(&self, line: &Line, xs: &Ruler, ys: &Ruler) -> String {
        let placed = line.points.iter().map(|(x, y)| format!("{},{} ", xs.place(*x), ys.place(*y)));
        let (placed, name) = (placed.collect::<String>(), escape(&line.name));
        let mut svg = format!(
            "<polyline points='{placed}' {}><title>{name}</title></polyline>\n",
            line.stroke()
        );
        for (x, y) in line.points.iter().filter(|_| line.points.len() <= DOTS_MAX) {
            svg += &format!(
                "<circle cx='{}' cy='{}' r='3.5' fill='{}'>\
                 <title>{name}: {} at {}</title></circle>",
                xs.place(*x),
                ys.place(*y),
                COLOURS[line.colour % COLOURS.len()],
                (self.y.show)(*y),
                (self.x.show)(*x),
            );
        }
        svg
    }
}

impl Axis {
    fn takes(&self, value: f64) -> bool {
        value.is_finite() && (value > 0.0 || value == 0.0 && self.scale != Scale::Logarithmic)
    }
}

impl Line {
    fn stroke(&self) -> String {
        let (colour, dash) =
            (COLOURS[self.colour % COLOURS.len()], DASHES[self.dash % DASHES.len()]);
        format!("fill='none' stroke='{colour}' stroke-width='2' stroke-dasharray='{dash}'")
    }
}

/// An axis that is fitted to its values. It reaches from the first tick to the last.
struct Ruler {
    is_logarithmic: bool,
    ticks: Vec<f64>,
    pixels: (f64, f64),
}

impl Ruler {
    fn new(scale: Scale, values: impl Iterator<Item = f64>, pixels: (f64, f64)) -> Ruler {
        let (least, most) = values.fold((f64::MAX, 1e-3_f64), |(a, b), it| (a.min(it), b.max(it)));
        let round = |factors: &'static [f64]| {
            (-4..16).flat_map(move |power| factors.iter().map(move |it| it * 10_f64.powi(power)))
        };
        let ticks = if scale == Scale::Logarithmic {
            let all: Vec<f64> =
                round(if most / least > 300.0 { &[1.0] } else { &[1.0, 2.0, 5.0] }).collect();
            let first = all.partition_point(|it| *it <= least).clamp(1, all.len() - 1) - 1;
            let last = all.partition_point(|it| *it < most).clamp(first + 1, all.len() - 1);
            all[first..=last].to_vec()
        } else {
            let fits = |step: &f64| most / step <= 10.0 && (scale == Scale::Linear || *step >= 1.0);
            let step = round(&[1.0, 2.0, 5.0]).find(fits).unwrap_or(most);
            (0..=(most / step - 1e-6).ceil() as u32).map(|it| f64::from(it) * step).collect()
        };
        Ruler { is_logarithmic: scale == Scale::Logarithmic, ticks, pixels }
    }

    fn place(&self, value: f64) -> f64 {
        let measure = |value: f64| if self.is_logarithmic { value.ln() } else { value };
        let (first, last) = (measure(self.ticks[0]), measure(self.ticks[self.ticks.len() - 1]));
        let share = ((measure(value) - first) / (last - first)).clamp(0.0, 1.0);
        ((self.pixels.0 + share * (self.pixels.1 - self.pixels.0)) * 10.0).round() / 10.0
    }
}
