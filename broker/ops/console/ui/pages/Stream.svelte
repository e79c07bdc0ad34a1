<script lang="ts">
  import Delete from "../actions/Delete.svelte";
  import Publish from "../actions/Publish.svelte";
  import Purge from "../actions/Purge.svelte";
  import { api } from "../api/client";
  import type { Stream } from "../api/objects";
  import Card from "../components/Card.svelte";
  import Facts from "../components/Facts.svelte";
  import Figures from "../components/Figures.svelte";
  import Heading from "../components/Heading.svelte";
  import Loaded from "../components/Loaded.svelte";
  import Tabs from "../components/Tabs.svelte";
  import Warnings from "../components/Warnings.svelte";
  import EditStream from "../editing/EditStream.svelte";
  import FlowLink from "../flow/FlowLink.svelte";
  import Charts from "../history/Charts.svelte";
  import { badge, code, flags, link, replicas } from "../lib/cells";
  import { bytes, count, duration, perSecond, time } from "../lib/format";
  import { exampleSubject } from "../lib/protocols";
  import { Resource } from "../lib/resource.svelte";
  import { route } from "../lib/route.svelte";
  import ConsumerList from "../lists/ConsumerList.svelte";
  import Browser from "../messages/Browser.svelte";

  const { name = "" } = route.params;
  const resource = new Resource<Stream>(() => api("stream", { name }));
  const limit = (value: string | null) => (value ? count(value) : "Unlimited");
</script>

<Loaded {resource}>
  {#snippet content({ stats, ...stream })}
    {const subject = $derived(exampleSubject(stream.subjects[0] ?? ""))}
    <Heading
      title={name}
      about={["Stream", badge(stream.storage), flags({ internal: stream.internal }), stream.description]}
    >
      {#if !stream.internal}
        <Purge noun="stream" {name} /><Delete noun="stream" {name} loses="messages and consumers" />
        <EditStream {stream} />
        {#if subject}<FlowLink kind="subject" name={subject} /><Publish name={subject} />{/if}
      {/if}
    </Heading>
    <Warnings warnings={stream.warnings} />
    <Figures
      figures={{
        Messages: stats?.messages,
        Size: bytes(stats?.bytes),
        In: perSecond(resource.rate((data) => data.stats?.last_sequence)),
        Subjects: stats?.subjects,
        Consumers: stats?.consumers,
      }}
    />
    <Charts kind="stream" {name} />
    <Tabs tabs={["Messages", "Consumers", "Details"]}>
      {#snippet panel(tab)}
        {#if tab === "Messages"}<Browser kind="stream" {name} />
        {:else if tab === "Consumers"}<ConsumerList stream={name} />
        {:else}
          <div class="columns">
            <Card title="Configuration">
              <Facts
                facts={{
                  Subjects: stream.subjects.map(code),
                  Sources: stream.sources.map((source) => link("stream", source)),
                  Retention: stream.retention,
                  "Max messages": limit(stream.max_messages),
                  "Max bytes": limit(stream.max_bytes),
                  "Max age": stream.max_age_seconds ? duration(stream.max_age_seconds) : "Unlimited",
                  "Max per subject": limit(stream.max_messages_per_subject),
                  "Max message bytes": limit(stream.max_message_bytes),
                  "Max consumers": limit(stream.max_consumers),
                  "At a limit": stream.discard === "old" ? "Remove the oldest" : "Refuse new ones",
                  "Duplicate window": stream.duplicate_window_seconds && duration(stream.duplicate_window_seconds),
                }}
              />
            </Card>
            <Card title="State">
              <Facts
                facts={{
                  Replicas: replicas(stats),
                  "First sequence": stats?.first_sequence,
                  "Last sequence": stats?.last_sequence,
                  "Last message": time(stats?.last_time),
                  Created: time(stream.created),
                }}
              />
            </Card>
          </div>
        {/if}
      {/snippet}
    </Tabs>
  {/snippet}
</Loaded>
