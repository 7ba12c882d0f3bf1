//! The first stage of FT.HYBRID: a text and a vector ranking, each run as a separate aggregation, and their fusion.

use std::collections::BTreeMap;

use super::columns::bare;
use crate::search::arguments::{Arguments, unknown};
use crate::search::error::{Result, invalid, quoted};
use crate::search::query::scanner::Parameters;
use crate::search::schema::definition::Definition;
use crate::search::schema::field::RESULTS_MAX;
use crate::search::vectors::distance::Metric;

/// The text score, the vector score and the fused score.
pub(crate) type Scores = [Option<f64>; 3];
pub(super) const FUSED: usize = 2;
/// Keys with their scores or distances, best first.
pub(crate) type Ranking = Vec<(Vec<u8>, f64)>;

enum Fusion {
    /// Reciprocal rank fusion, with its constant.
    Ranks(f64),
    /// A linear combination, with the weights of the text and vector scores.
    Linear([f64; 2]),
}

pub(crate) struct Hybrid {
    /// The FT.AGGREGATE command for each ranking. It sorts by score or by distance.
    pub(crate) commands: [Vec<Vec<u8>>; 2],
    /// The name given by YIELD_SCORE_AS for each of the [`Scores`].
    pub(super) aliases: [Option<Vec<u8>>; 3],
    metric: Metric,
    fusion: Fusion,
}

fn expect<'a>(args: &mut Arguments<'a>, word: &str) -> Result<&'a [u8]> {
    if args.accept(word) {
        args.value(word)
    } else {
        invalid(format!("FT.HYBRID expects {word}: SEARCH query … VSIM @field $vector …"))
    }
}

fn escaped(name: &[u8]) -> Vec<u8> {
    name.iter().flat_map(|&byte| [b'\\', byte]).collect()
}

fn is_count(word: &&[u8]) -> bool {
    crate::types::number::parse_u64(word).is_some()
}

/// The options after the vector of VSIM.
#[derive(Default)]
struct Similarity<'a> {
    count: Option<usize>,
    radius: Option<f64>,
    filter: Option<&'a [u8]>,
    /// The options that are passed on as query attributes, in query syntax.
    attributes: String,
    alias: Option<Vec<u8>>,
}

impl<'a> Similarity<'a> {
    fn parse(args: &mut Arguments<'a>) -> Result<Self> {
        let mut parsed = Self::default();
        if let Some(method) = ["KNN", "RANGE"].into_iter().find(|it| args.accept(it)) {
            parsed.set_all(method, args.counted(method)?)?;
            if method == "RANGE" && parsed.radius.is_none() {
                return invalid("Missing required argument RADIUS");
            }
        }
        loop {
            // A second FILTER is a step after the fusion, and a second YIELD_SCORE_AS names the fused score.
            if parsed.filter.is_none() && args.accept("FILTER") {
                let mut counted = args.0.first().is_some_and(is_count).then(|| args.counted("FILTER")).transpose()?;
                parsed.filter = Some(counted.as_mut().unwrap_or(args).value("FILTER")?);
                counted.map_or(Ok(()), |options| parsed.set_all("FILTER", options))?;
            } else if parsed.alias.is_none() && args.accept("YIELD_SCORE_AS") {
                parsed.set("FILTER", "YIELD_SCORE_AS", args)?;
            } else if let Some(word) = ["POLICY", "BATCH_SIZE"].into_iter().find(|it| args.accept(it)) {
                parsed.set("FILTER", word, args)?;
            } else {
                return Ok(parsed);
            }
        }
    }

    fn set_all(&mut self, clause: &str, mut args: Arguments<'_>) -> Result<()> {
        while let Some(word) = args.keyword() {
            self.set(clause, &word, &mut args)?;
        }
        Ok(())
    }

    fn set(&mut self, clause: &str, word: &str, args: &mut Arguments<'_>) -> Result<()> {
        const POLICIES: &[(&str, &str)] = &[("ADHOC", "ADHOC_BF"), ("ADHOC_BF", "ADHOC_BF"), ("BATCHES", "BATCHES")];
        match (clause, word) {
            ("KNN", "K") => self.count = Some(args.integer(word, 1..=RESULTS_MAX)?),
            ("RANGE", "RADIUS") => self.radius = Some(args.amount(word)?),
            ("KNN", "EF_RUNTIME" | "SHARD_K_RATIO") | ("RANGE", "EPSILON") | ("FILTER", "BATCH_SIZE") => {
                self.attributes += &format!(";${word}:{}", args.amount(word)?);
            }
            ("FILTER", "POLICY") => self.attributes += &format!(";$HYBRID_POLICY:{}", args.choice(word, POLICIES)?),
            (_, "YIELD_SCORE_AS") => self.alias = Some(args.value(word)?.to_vec()),
            _ => return unknown(word),
        }
        Ok(())
    }

    fn query(&self, field: &[u8], parameter: &[u8]) -> Vec<u8> {
        let (before, between) = match self.radius {
            Some(radius) => (") @".to_owned(), format!(":[VECTOR_RANGE {radius} $")),
            None => (format!(")=>[KNN {} @", self.count.unwrap_or(10)), " $".to_owned()),
        };
        let (filter, behind) = (self.filter.unwrap_or(b"*"), format!("]=>{{$AS:__distance{}}}", self.attributes));
        [b"(", filter, before.as_bytes(), &escaped(field), between.as_bytes(), &escaped(parameter), behind.as_bytes()]
            .concat()
    }
}

impl Hybrid {
    pub(super) fn parse(index: &Definition, args: &mut Arguments<'_>) -> Result<Self> {
        // Skip the number of rankings, which some clients send.
        args.accept("2");
        let (text, mut scorer, mut text_alias) = (expect(args, "SEARCH")?, &b"BM25STD"[..], None);
        while let Some(word) = ["SCORER", "YIELD_SCORE_AS"].into_iter().find(|it| args.accept(it)) {
            if word == "SCORER" { scorer = args.value(word)? } else { text_alias = Some(args.value(word)?.to_vec()) }
        }
        let field = bare(expect(args, "VSIM")?);
        let Some(options) = index.field(field).and_then(|field| index.fields[field].vector) else {
            return invalid(format!("`{}` is not a VECTOR field", quoted(field)));
        };
        let Some(parameter) = args.value("VSIM")?.strip_prefix(b"$") else {
            return invalid("VSIM takes its vector as a parameter: pass $name, and the vector in PARAMS");
        };
        let similarity = Similarity::parse(args)?;
        let (fusion, window, alias) = Self::combination(args)?;
        let command = |query: &[u8], steps: &str| {
            let steps = format!("{steps} MAX {window} DIALECT 2 SCORER");
            let words = [b"FT.AGGREGATE", index.name(), query].into_iter().chain(steps.split(' ').map(str::as_bytes));
            words.chain([scorer]).map(<[u8]>::to_vec).collect()
        };
        let commands = [
            command(text, "ADDSCORES SORTBY 2 @__score DESC"),
            command(&similarity.query(field, parameter), "SORTBY 1 @__distance"),
        ];
        Ok(Self { commands, aliases: [text_alias, similarity.alias, alias], metric: options.space.metric, fusion })
    }

    /// Parses COMBINE. Returns the fusion method, the length of each ranking, and the name of the fused score.
    fn combination(args: &mut Arguments<'_>) -> Result<(Fusion, usize, Option<Vec<u8>>)> {
        let (mut fusion, mut window, mut alias) = (Fusion::Ranks(60.0), 20, None);
        if args.accept("COMBINE") {
            if args.choice("COMBINE", &[("RRF", false), ("LINEAR", true)])? {
                fusion = Fusion::Linear([0.3, 0.7]);
            }
            let mut own = if args.0.first().is_some_and(is_count) { args.counted("COMBINE")? } else { Arguments(&[]) };
            while let Some(word) = own.keyword() {
                match (word.as_str(), &mut fusion) {
                    ("CONSTANT", Fusion::Ranks(value))
                    | ("ALPHA", Fusion::Linear([value, _]))
                    | ("BETA", Fusion::Linear([_, value])) => {
                        *value = own.amount(&word)?;
                    }
                    ("WINDOW", _) => window = own.integer(&word, 1..=RESULTS_MAX)?,
                    ("YIELD_SCORE_AS", _) => alias = Some(own.value(&word)?),
                    _ => return unknown(&word),
                }
            }
        }
        alias = args.accept("YIELD_SCORE_AS").then(|| args.value("YIELD_SCORE_AS")).transpose()?.or(alias);
        if args.accept("COMBINE") {
            return invalid("COMBINE can appear only once, and before the YIELD_SCORE_AS of the fused score");
        }
        Ok((fusion, window, alias.map(<[u8]>::to_vec)))
    }

    pub(super) fn forward_parameters(&mut self, parameters: &Parameters<'_>) {
        for command in &mut self.commands {
            command.extend(["PARAMS".into(), (2 * parameters.len()).to_string().into()]);
            command.extend(parameters.iter().flat_map(|(name, value)| [name.to_vec(), value.to_vec()]));
        }
    }

    /// Computes the scores of every document that is in either ranking.
    pub(crate) fn fuse(&self, rankings: Vec<Ranking>) -> BTreeMap<Vec<u8>, Scores> {
        let mut all = BTreeMap::<Vec<u8>, Scores>::new();
        for (side, ranking) in rankings.into_iter().enumerate() {
            for (rank, (key, value)) in (1..).zip(ranking) {
                let score = match (side, self.metric) {
                    (0, _) => value,
                    (_, Metric::Euclidean) => 1.0 / (1.0 + value),
                    (_, Metric::Cosine | Metric::InnerProduct) => 1.0 - value / 2.0,
                };
                let scores = all.entry(key).or_default();
                scores[side] = Some(score);
                *scores[FUSED].get_or_insert(0.0) += match self.fusion {
                    Fusion::Ranks(constant) => 1.0 / (constant + f64::from(rank)),
                    Fusion::Linear(weights) => weights[side] * score,
                };
            }
        }
        all
    }
}
