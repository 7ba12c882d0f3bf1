//! GROUPBY and its reducers. Where possible, each shard reduces its own rows, and the client's node merges the results.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::expression::Resolve;
use crate::codec::{Decode, Encode};
use crate::search::arguments::Arguments;
use crate::search::budget::Budget;
use crate::search::error::{Result, invalid, unsupported};
use crate::search::value::{Row, Value};
use crate::types::keyed_hash::keyed_hash;

const SAMPLE_MAX: usize = 1000;

/// A counter that is hashed with the process's secret key to generate random numbers.
static DRAWS: AtomicU64 = AtomicU64::new(0);

#[derive(Clone, Copy, PartialEq)]
enum Function {
    Count,
    Sum,
    Average,
    Deviation,
    Min,
    Max,
    CountDistinct,
    List,
    Quantile(f64),
    /// FIRST_VALUE: the column to order by, or `None` to order by key, and whether the order is descending.
    First(Option<usize>, bool),
    Sample(usize),
}

pub(in crate::search) struct Reducer {
    function: Function,
    column: usize,
}

/// A reducer's partial result for some rows. Sent over the bus.
#[derive(Debug, Default, Encode, Decode)]
pub(crate) enum State {
    #[default]
    Empty,
    /// The count, the sum, and the sum of squared deviations from the mean.
    Moments(f64, f64, f64),
    /// Never sent. It keeps the positions of the later variants, which the encoding depends on.
    UnusedExtreme,
    Distinct(BTreeSet<Value>),
    /// Never sent, like `UnusedExtreme`.
    UnusedNumbers,
    /// The sort value, the document key and the result value.
    First(Box<(Value, Vec<u8>, Value)>),
    /// A random sample: the values that were assigned the lowest random numbers.
    Sample(BTreeMap<u64, Value>),
    /// An exact sum, minimum or maximum.
    Exact(Value),
    /// All numbers as doubles, plus the exact values of the long integers.
    ExactNumbers(Vec<f64>, Vec<i128>),
}

/// Maps each group's key to the states of its reducers.
pub(in crate::search) type Groups = BTreeMap<Vec<Value>, Vec<State>>;

fn elements(value: &Value) -> &[Value] {
    if let Value::List(list) = value { list } else { std::slice::from_ref(value) }
}

/// Returns the `share` quantile. `all` has every number as a double, and `longs` the exact values of the large integers
/// among them, which break ties between equal doubles.
fn quantile(share: f64, mut all: Vec<f64>, longs: Vec<i128>) -> Value {
    let rank = ((share * all.len() as f64).ceil() as usize).saturating_sub(1);
    let (before, &mut double, behind) = all.select_nth_unstable_by(rank, f64::total_cmp);
    let mut tied = Vec::from_iter(longs.into_iter().map(Value::Long).filter(|it| it.double() == Some(double)));
    if tied.is_empty() {
        return Value::Number(double);
    }
    let [before, behind] = [before, behind].map(|side| side.iter().filter(|it| **it == double).count());
    tied.resize(before + 1 + behind, Value::Number(double));
    tied.select_nth_unstable(before).1.clone()
}

impl Reducer {
    pub(in crate::search) fn parse(name: &str, args: &mut Arguments<'_>, resolve: &mut Resolve<'_>) -> Result<Self> {
        let column = if name == "COUNT" { 0 } else { resolve(args.value(name)?)? };
        let function = match name {
            "COUNT" => Function::Count,
            "SUM" => Function::Sum,
            "AVG" => Function::Average,
            "STDDEV" => Function::Deviation,
            "MIN" => Function::Min,
            "MAX" => Function::Max,
            "COUNT_DISTINCT" | "COUNT_DISTINCTISH" => Function::CountDistinct,
            "TOLIST" => Function::List,
            "QUANTILE" => match args.amount(name)? {
                share @ ..=1.0 => Function::Quantile(share),
                _ => return invalid("the argument of QUANTILE must be between 0 and 1"),
            },
            "FIRST_VALUE" if args.accept("BY") => {
                Function::First(Some(resolve(args.value("BY")?)?), !args.accept("ASC") && args.accept("DESC"))
            }
            "FIRST_VALUE" => Function::First(None, false),
            "RANDOM_SAMPLE" => Function::Sample(args.integer(name, 0..=SAMPLE_MAX)?),
            _ => return unsupported(format!("the reducer {name}")),
        };
        args.end().map(|()| Self { function, column })
    }

    fn state_of(&self, row: &Row) -> State {
        let Some(value) = row.values.get(self.column).filter(|_| self.function != Function::Count) else {
            return State::Moments(1.0, 0.0, 0.0);
        };
        match (self.function, value.number()) {
            (Function::First(by, _), _) => {
                let by = by.map_or(Value::Null, |by| row.values[by].clone());
                State::First(Box::new((by, row.key.clone(), value.clone())))
            }
            _ if value.is_missing() => State::Empty,
            (Function::CountDistinct, _) => State::Distinct([value.clone()].into()),
            (Function::List, _) => State::Distinct(elements(value).iter().cloned().collect()),
            (Function::Sample(_), _) => {
                State::Sample([(keyed_hash(&DRAWS.fetch_add(1, Relaxed).to_le_bytes()), value.clone())].into())
            }
            (_, None) => State::Empty,
            (Function::Sum | Function::Min | Function::Max, _) => value.exact().map_or(State::Empty, State::Exact),
            (Function::Quantile(_), Some(number)) => {
                let longs = if let Some(Value::Long(integer)) = value.exact() { vec![integer] } else { Vec::new() };
                State::ExactNumbers(vec![number], longs)
            }
            (_, Some(number)) => State::Moments(1.0, number, 0.0),
        }
    }

    fn merge(&self, all: &mut State, more: State, budget: &Budget) -> Result<()> {
        match (&mut *all, more, self.function) {
            (State::Moments(count, sum, squares), State::Moments(more_count, more_sum, more_squares), _) => {
                let apart = *sum / *count - more_sum / more_count;
                *squares += more_squares + apart * apart * *count * more_count / (*count + more_count);
                (*count, *sum) = (*count + more_count, *sum + more_sum);
            }
            (State::Exact(one), State::Exact(other), Function::Sum) => *one = one.plus(&other),
            (State::Exact(one), State::Exact(other), function) => {
                let better = if function == Function::Min { Ordering::Less } else { Ordering::Greater };
                if other.compare_numbers(one) == Some(better) || one.double().is_some_and(f64::is_nan) {
                    *one = other;
                }
            }
            (State::ExactNumbers(all, longs), State::ExactNumbers(more, more_longs), _) => {
                budget.keep(size_of_val(&more[..]) + size_of_val(&more_longs[..]))?;
                all.extend(more);
                longs.extend(more_longs);
            }
            (State::Distinct(all), State::Distinct(more), _) => {
                for value in more {
                    let bytes = value.bytes();
                    budget.keep(if all.insert(value) { bytes } else { 0 })?;
                }
            }
            (State::First(one), State::First(other), Function::First(_, is_descending))
                if other.0.sort_order(&one.0, is_descending).then(other.1.cmp(&one.1)).is_lt() =>
            {
                budget.release(one.0.bytes() + one.2.bytes());
                budget.keep(other.0.bytes() + other.2.bytes()).map(|()| *one = other)?;
            }
            (State::Sample(all), State::Sample(more), Function::Sample(size)) => {
                budget.keep(more.values().map(Value::bytes).sum()).map(|()| all.extend(more))?;
                while all.len() > size {
                    budget.release(all.pop_last().map_or(0, |last| last.1.bytes()));
                }
            }
            (State::Empty, more, _) => budget.keep(more.heap_bytes()).map(|()| *all = more)?,
            _ => {}
        }
        Ok(())
    }

    fn result(&self, state: State) -> Value {
        Value::Number(match (self.function, state) {
            (Function::Count, State::Moments(count, ..)) => count,
            (Function::Average, State::Moments(count, sum, _)) => sum / count,
            (_, State::Moments(count, _, squares)) => (squares / (count - 1.0).max(1.0)).sqrt(),
            (Function::CountDistinct, State::Distinct(all)) => all.len() as f64,
            (_, State::Distinct(all)) => return Value::List(all.into_iter().collect()),
            (Function::Quantile(share), State::ExactNumbers(all, longs)) => return quantile(share, all, longs),
            (Function::Sum, State::Exact(Value::Precise(only))) => only,
            (_, State::Exact(number)) => return number,
            (_, State::First(first)) => return first.2.max(Value::Null),
            (Function::Sample(size), State::Sample(all)) => return Value::List(all.into_values().take(size).collect()),
            (Function::List | Function::Sample(_), _) => return Value::List(Vec::new()),
            (Function::Min, _) => f64::INFINITY,
            (Function::Max, _) => f64::NEG_INFINITY,
            (Function::Sum | Function::Average | Function::Quantile(_), _) => f64::NAN,
            _ => 0.0,
        })
    }
}

impl State {
    fn heap_bytes(&self) -> usize {
        const TREE_NODE_BYTES: usize = 448;
        match self {
            Self::Distinct(all) => TREE_NODE_BYTES + all.iter().map(Value::bytes).sum::<usize>(),
            Self::Sample(all) => TREE_NODE_BYTES + all.values().map(Value::bytes).sum::<usize>(),
            Self::ExactNumbers(all, longs) => size_of_val(&all[..]) + size_of_val(&longs[..]),
            Self::First(first) => first.0.bytes() + first.1.len() + first.2.bytes(),
            Self::Empty | Self::Moments(..) | Self::Exact(_) | Self::UnusedExtreme | Self::UnusedNumbers => 0,
        }
    }
}

pub(in crate::search) struct Grouping {
    pub(in crate::search) columns: Vec<usize>,
    pub(in crate::search) reducers: Vec<Reducer>,
}

impl Grouping {
    /// Adds a row to its group. A row with lists belongs to one group for each combination of their elements.
    pub(in crate::search) fn add(&self, groups: &mut Groups, row: &Row, budget: &Budget) -> Result<()> {
        let lists = Vec::from_iter(self.columns.iter().map(|&column| elements(&row.values[column])));
        for mut combination in 0..lists.iter().fold(1usize, |count, list| count.saturating_mul(list.len().max(1))) {
            let choose = |list: &&[Value]| {
                let chosen = list.get(combination % list.len().max(1)).filter(|it| !it.is_missing());
                combination /= list.len().max(1);
                chosen.cloned().unwrap_or(Value::Null)
            };
            let key = lists.iter().map(choose).collect();
            self.merge(groups, key, &mut self.reducers.iter().map(|reducer| reducer.state_of(row)), budget)?;
        }
        Ok(())
    }

    pub(in crate::search) fn merge(
        &self,
        groups: &mut Groups,
        key: Vec<Value>,
        states: &mut dyn Iterator<Item = State>,
        budget: &Budget,
    ) -> Result<()> {
        let (key_bytes, mut new_bytes) = (key.iter().map(Value::bytes).sum::<usize>(), 0);
        let all = groups.entry(key).or_insert_with(|| {
            new_bytes = size_of::<Row>() + key_bytes + self.reducers.len() * size_of::<State>();
            self.reducers.iter().map(|_| State::Empty).collect()
        });
        budget.keep(new_bytes)?;
        self.reducers
            .iter()
            .zip(all)
            .zip(states)
            .try_for_each(|((reducer, all), more)| reducer.merge(all, more, budget))
    }

    /// Returns one row per group, ordered by the group's key.
    pub(in crate::search) fn rows(&self, groups: Groups) -> Vec<Row> {
        let row = |(mut values, states): (Vec<Value>, Vec<State>)| {
            values.extend(self.reducers.iter().zip(states).map(|(reducer, state)| reducer.result(state)));
            Row { values, ..Row::default() }
        };
        groups.into_iter().map(row).collect()
    }
}
