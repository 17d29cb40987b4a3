//! Meters one evaluation, and creates the values that take memory.
//!
//! *Cost* follows kube-apiserver's model. That model counts some expensive operations as cheap,
//! such as comparing large objects, so the *work* actually done is metered too. A unit of work is
//! about one step of the interpreter, or 8 allocated bytes.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::authorizer::Authorizer;
use crate::error::{EvalError, Result};
use crate::syntax::Regex;
use crate::value::Value;

/// The work that is allowed for each unit of cost.
const WORK_PER_COST: u64 = 4;
/// The work of starting an evaluation, which bounds how many of them a budget allows.
const START_WORK: u64 = 16;
const BYTES_PER_WORK: usize = 8;

pub(crate) struct Context<'a> {
    cost: u64,
    work: u64,
    limit: u64,
    pub authorizer: Option<&'a dyn Authorizer>,
    /// The patterns that were not literals.
    pub regexes: BTreeMap<String, Arc<Regex>>,
}

impl<'a> Context<'a> {
    pub fn new(limit: u64, authorizer: Option<&'a dyn Authorizer>) -> Self {
        Self { cost: 0, work: START_WORK, limit, authorizer, regexes: BTreeMap::new() }
    }

    /// What the evaluation takes from the budget.
    pub fn spent(&self) -> u64 {
        self.cost.max(self.work.div_ceil(WORK_PER_COST)).min(self.limit + 1)
    }

    pub fn cost(&mut self, units: u64) -> Result<()> {
        self.cost = self.cost.saturating_add(units);
        if self.cost > self.limit { Err(EvalError::CostLimit) } else { Ok(()) }
    }

    pub fn work(&mut self, units: usize) -> Result<()> {
        self.work = self.work.saturating_add(units as u64);
        if self.work > self.limit * WORK_PER_COST { Err(EvalError::CostLimit) } else { Ok(()) }
    }

    /// Accounts for reading this much text.
    pub fn scan(&mut self, bytes: usize) -> Result<()> {
        self.work(bytes / 32)
    }

    pub fn allocate(&mut self, bytes: usize) -> Result<()> {
        self.work(bytes.div_ceil(BYTES_PER_WORK))
    }

    pub fn allocate_values(&mut self, count: usize) -> Result<()> {
        self.allocate(count.saturating_mul(size_of::<Value>()))
    }

    /// A copy of `text` as a value.
    pub fn string(&mut self, text: &str) -> Result<Value<'static>> {
        self.allocate(text.len() + 16)?;
        Ok(Value::owned(text))
    }

    pub fn bytes(&mut self, bytes: &[u8]) -> Result<Value<'static>> {
        self.allocate(bytes.len() + 16)?;
        Ok(Value::Bytes(bytes.into()))
    }

    /// A list of copies of `texts`.
    pub fn strings<T: AsRef<str>>(
        &mut self,
        texts: impl IntoIterator<Item = T>,
    ) -> Result<Value<'static>> {
        let mut items = Vec::new();
        for text in texts {
            self.allocate_values(1)?;
            items.push(self.string(text.as_ref())?);
        }
        Value::list(items)
    }
}
