//! Key-value and object buckets, which are handled as their streams.

use mainstem_declarations::data_loss::in_bucket_terms;
use mainstem_declarations::kinds::bucket::{Bucket, BucketType};
use mainstem_declarations::kinds::stream::Stream;
use serde_json::json;

use super::stream;
use crate::Result;
use crate::apply::handler::{Assessment, Context, Existing, Handler};
use crate::catalog::EntryClass;
use crate::model::BucketKind;

impl Handler for Bucket {
    async fn list(context: Context<'_>) -> Result<Vec<Existing<Self>>> {
        let streams = stream::list(context, |class| matches!(class, EntryClass::Bucket(_))).await?;
        Ok(streams.iter().filter_map(describe).collect())
    }

    async fn get(&self, context: Context<'_>) -> Result<Option<Existing<Self>>> {
        Ok(stream::get(context, &self.stream_name())?
            .as_ref()
            .and_then(describe))
    }

    async fn assess(&mut self, context: Context<'_>, _current: Option<&Self>) -> Result<Assessment> {
        let current = current_stream(context, self)?;
        let mut wanted = self.to_stream(current.as_ref());
        let mut assessment = stream::assess(context, &mut wanted, current.as_ref()).await?;
        for cause in &mut assessment.data_loss {
            *cause = in_bucket_terms(cause);
        }
        *self = self.with_settings_of(wanted);
        Ok(assessment)
    }

    async fn assess_deletion(&self, _context: Context<'_>) -> Result<Assessment> {
        Ok(Assessment {
            data_loss: vec!["its content is deleted with it".into()],
            ..Assessment::default()
        })
    }

    async fn write(&self, context: Context<'_>, _current: Option<&Self>) -> Result<()> {
        match current_stream(context, self)? {
            Some(current) => stream::update(context, &self.to_stream(Some(&current))).await,
            None => stream::create(context, &self.to_stream(None), "bucket.create").await,
        }
    }

    async fn delete(&self, context: Context<'_>) -> Result<()> {
        let kind = match self.kind {
            BucketType::Kv => BucketKind::Kv,
            BucketType::Object => BucketKind::Object,
        };
        context
            .service
            .delete_bucket(context.actor, kind, &self.name)
            .await
    }
}

fn current_stream(context: Context<'_>, bucket: &Bucket) -> Result<Option<Stream>> {
    Ok(stream::get(context, &bucket.stream_name())?.map(|stream| stream.declaration))
}

fn describe(stream: &Existing<Stream>) -> Option<Existing<Bucket>> {
    let actual = &stream.declaration;
    let bucket = Bucket::stored_in(&actual.name)?.with_settings_of(actual.clone());
    let implied = bucket.to_stream(None);
    let mut existing = Existing::new(bucket, stream.version, stream.incarnation);
    if *actual != implied {
        let implied = json!(implied);
        for (key, value) in json!(actual).as_object().into_iter().flatten() {
            if *value != implied[key] {
                existing.omissions.push(format!("its stream has {key}: {value}"));
            }
        }
    }
    Some(existing)
}
