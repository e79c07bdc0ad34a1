//! The query parameters that all lists share: pages, a name filter, sorting and columns.

use axum::Json;
use axum::response::{IntoResponse, Response};
use mainstem_queues::Pattern;
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};
use tokio::task::block_in_place;

use super::Reply;
use super::request::Request;
use crate::{Error, Kind, Result};

const MAX_PAGE_SIZE: usize = 500;
const MAX_COLUMNS: usize = 128;

pub(super) struct Listing<'a> {
    request: &'a Request,
    page: Option<PageRequest>,
    text: String,
    pattern: Option<Pattern>,
}

/// The `page` and `page_size` parameters of a list request. Pages are numbered from 1.
#[derive(Clone, Copy)]
pub(super) struct PageRequest {
    number: usize,
    pub(super) size: usize,
}

impl PageRequest {
    /// The number of items on earlier pages.
    pub(super) fn offset(self) -> usize {
        (self.number - 1).saturating_mul(self.size)
    }
}

#[derive(Serialize)]
struct Page {
    page: usize,
    page_size: usize,
    page_count: usize,
    total_count: usize,
    filtered_count: usize,
    item_count: usize,
    items: Vec<Box<RawValue>>,
}

impl Request {
    pub(super) fn listing(&self) -> Result<Listing<'_>> {
        let mut listing = Listing {
            request: self,
            page: None,
            text: String::new(),
            pattern: None,
        };
        // As in RabbitMQ, the name filter applies only to paged requests.
        let Some(page) = self.query("page") else {
            return Ok(listing);
        };
        let (Ok(page @ 1..), Ok(size @ 1..=MAX_PAGE_SIZE)) = (
            page.parse::<usize>(),
            self.query("page_size").unwrap_or("100").parse::<usize>(),
        ) else {
            return Err(Kind::Invalid.with(format!(
                "page must be at least 1, and page_size from 1 to {MAX_PAGE_SIZE}"
            )));
        };
        listing.page = Some(PageRequest { number: page, size });
        match self.query("name").unwrap_or_default() {
            name if self.flag("use_regex") => {
                // Patterns with look-around do not accept flags, so fall back to a case-sensitive match.
                let pattern = Pattern::new(&format!("(?i){name}")).or_else(|_| Pattern::new(name));
                listing.pattern = Some(pattern.map_err(|error| Kind::Invalid.with(error))?);
            }
            name => listing.text = name.to_lowercase(),
        }
        Ok(listing)
    }

    pub(super) fn respond_with(&self, item: Value) -> Response {
        Json(self.select_columns(item)).into_response()
    }

    /// Responds with the first item if the path has a `name`, otherwise with the whole list.
    pub(super) fn one_or_all(
        &self,
        noun: &str,
        name: Option<&str>,
        mut items: impl Iterator<Item = Value>,
    ) -> Reply {
        Ok(match name {
            Some(name) => self.respond_with(items.next().ok_or_else(|| Error::not_found(noun, name))?),
            None => self.listing()?.respond(items)?,
        })
    }

    /// Whether the response must include `field`, a statistic that is costly to compute.
    pub(super) fn wants(&self, field: &str) -> bool {
        let names = |parameter| self.query(parameter).map(|fields| fields.contains(field));
        !self.flag("disable_stats") && (names("columns") != Some(false) || names("sort") == Some(true))
    }

    fn select_columns(&self, item: Value) -> Value {
        let Some(select_columns) = self.query("columns") else {
            return item;
        };
        let mut picked = json!({});
        for column in select_columns.split(',').take(MAX_COLUMNS) {
            if let Some(value) = lookup(&item, column) {
                // Indexing cannot panic: each path prefix is an object in `item`, so in `picked` it is an object or absent.
                *column
                    .split('.')
                    .fold(&mut picked, |parent, name| &mut parent[name]) = value.clone();
            }
        }
        picked
    }
}

fn lookup<'a>(item: &'a Value, dotted: &str) -> Option<&'a Value> {
    dotted.split('.').try_fold(item, |parent, name| parent.get(name))
}

impl Listing<'_> {
    pub(super) fn matches(&self, name: &str) -> bool {
        match &self.pattern {
            Some(pattern) => pattern.is_match(name),
            None => self.text.is_empty() || name.to_lowercase().contains(&self.text),
        }
    }

    /// The requested page, or `None` if the request is for the whole list.
    pub(super) fn window(&self) -> Option<PageRequest> {
        self.page
    }

    /// Filters, sorts and pages all items. Each is encoded immediately, because a `Value` takes many times the memory of its
    /// text.
    #[expect(
        clippy::disallowed_methods,
        reason = "handlers share the multi-threaded services runtime with Kafka clients"
    )]
    pub(super) fn respond(&self, items: impl IntoIterator<Item = Value>) -> Result<Response> {
        block_in_place(|| {
            let mut rows = Vec::new();
            let mut total = 0;
            for item in items {
                total += 1;
                if self.matches(item["name"].as_str().unwrap_or_default()) {
                    let key = self
                        .request
                        .query("sort")
                        .and_then(|sort| lookup(&item, sort))
                        .unwrap_or(&Value::Null);
                    let text = key.as_str().map_or_else(|| key.to_string(), str::to_owned);
                    rows.push((key.as_f64().unwrap_or(f64::MIN), text, self.encode(item)));
                }
            }
            rows.sort_by(|one, other| one.0.total_cmp(&other.0).then_with(|| one.1.cmp(&other.1)));
            if self.request.flag("sort_reverse") {
                rows.reverse();
            }
            let filtered = rows.len();
            let offset = self.page.map_or(0, PageRequest::offset);
            let size = self.page.map_or(usize::MAX, |page| page.size);
            self.page(
                rows.into_iter()
                    .skip(offset)
                    .take(size)
                    .map(|row| row.2)
                    .collect(),
                filtered,
                total,
            )
        })
    }

    pub(super) fn encode(&self, item: Value) -> Box<RawValue> {
        to_raw_value(&self.request.select_columns(item)).unwrap_or_default()
    }

    /// Builds the response from `items`, which are already limited to the [window](Self::window).
    pub(super) fn page(
        &self,
        items: Vec<Box<RawValue>>,
        filtered_count: usize,
        total_count: usize,
    ) -> Result<Response> {
        let Some(requested) = self.page else {
            return Ok(Json(items).into_response());
        };
        let page = requested.number;
        let page_size = requested.size;
        let page_count = filtered_count.div_ceil(page_size);
        if requested.offset() > filtered_count {
            return Err(Kind::Invalid.with(format!("page {page} is out of range: there are {page_count}")));
        }
        Ok(Json(Page {
            page,
            page_size,
            page_count,
            total_count,
            filtered_count,
            item_count: items.len(),
            items,
        })
        .into_response())
    }
}
