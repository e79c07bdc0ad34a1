<script lang="ts">
  import Delete from "../actions/Delete.svelte";
  import Publish from "../actions/Publish.svelte";
  import Purge from "../actions/Purge.svelte";
  import { api } from "../api/client";
  import type { Queue } from "../api/objects";
  import Facts from "../components/Facts.svelte";
  import Figures from "../components/Figures.svelte";
  import Heading from "../components/Heading.svelte";
  import Loaded from "../components/Loaded.svelte";
  import Tabs from "../components/Tabs.svelte";
  import FlowLink from "../flow/FlowLink.svelte";
  import Charts from "../history/Charts.svelte";
  import { badge, flags, link, replicas, settings } from "../lib/cells";
  import { bytes, perSecond, time } from "../lib/format";
  import { Resource } from "../lib/resource.svelte";
  import { route } from "../lib/route.svelte";
  import BindingList from "../lists/BindingList.svelte";
  import ConnectionList from "../lists/ConnectionList.svelte";
  import Browser from "../messages/Browser.svelte";

  const { name = "" } = route.params;
  const resource = new Resource<Queue>(() => api("queue", { name }));
</script>

<Loaded {resource}>
  {#snippet content({ counts, stats, ...queue })}
    <Heading
      title={name}
      about={[
        "Queue",
        badge(queue.type),
        flags({ durable: queue.durable, exclusive: queue.exclusive, "auto-delete": queue.auto_delete }),
        queue.policy && link("policy", `Policy: ${queue.policy}`, { name: queue.policy }),
      ]}
    >
      <Purge noun="queue" {name} /><Delete noun="queue" {name} loses="messages and bindings" /><FlowLink
        kind="queue"
        {name}
      /><Publish kind="queue" {name} />
    </Heading>
    <Figures
      figures={{
        Ready: counts?.ready,
        Unacknowledged: counts?.unacknowledged,
        Consumers: counts?.consumers,
        In: perSecond(resource.rate((data) => data.counts?.published)),
        Out: perSecond(resource.rate((data) => data.counts?.delivered)),
        Size: bytes(stats?.bytes),
      }}
    />
    <Charts kind="queue" {name} />
    <Tabs tabs={["Messages", "Consumers", "Bindings", "Details"]}>
      {#snippet panel(tab)}
        {#if tab === "Messages"}<Browser kind="queue" {name} />
        {:else if tab === "Consumers"}<ConnectionList queue={name} />
        {:else if tab === "Bindings"}<BindingList queue={name} />
        {:else}<div class="card">
            <Facts
              facts={{
                Arguments: settings(queue.arguments),
                "Ignored arguments": queue.ignored_arguments?.join(", "),
                Policy: queue.policy && link("policy", queue.policy),
                Replicas: replicas(stats),
                Published: counts?.published,
                Delivered: counts?.delivered,
                "Last message": time(stats?.last_time),
              }}
            />
          </div>{/if}
      {/snippet}
    </Tabs>
  {/snippet}
</Loaded>
