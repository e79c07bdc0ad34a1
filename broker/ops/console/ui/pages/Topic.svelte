<script lang="ts">
  import Delete from "../actions/Delete.svelte";
  import Publish from "../actions/Publish.svelte";
  import Purge from "../actions/Purge.svelte";
  import { api } from "../api/client";
  import type { Partition, Topic } from "../api/objects";
  import Card from "../components/Card.svelte";
  import Empty from "../components/Empty.svelte";
  import Facts from "../components/Facts.svelte";
  import Figures from "../components/Figures.svelte";
  import Heading from "../components/Heading.svelte";
  import Loaded from "../components/Loaded.svelte";
  import Notice from "../components/Notice.svelte";
  import Table from "../components/Table.svelte";
  import Tabs from "../components/Tabs.svelte";
  import Warnings from "../components/Warnings.svelte";
  import AddPartitions from "../editing/AddPartitions.svelte";
  import EditTopic from "../editing/EditTopic.svelte";
  import FlowLink from "../flow/FlowLink.svelte";
  import Charts from "../history/Charts.svelte";
  import { replicas, type Column } from "../lib/cells";
  import { bytes, capitalize, perSecond, time } from "../lib/format";
  import { Resource } from "../lib/resource.svelte";
  import { route } from "../lib/route.svelte";
  import GroupList from "../lists/GroupList.svelte";
  import Browser from "../messages/Browser.svelte";

  const { name = "" } = route.params;
  const resource = new Resource<Topic>(() => api("topic", { name }));

  const columns: Column<Partition>[] = [
    { label: "Partition", cell: (row) => row.partition },
    { label: "Start offset", numeric: true, cell: (row) => row.start_offset },
    { label: "End offset", numeric: true, cell: (row) => row.end_offset },
    { label: "Size", numeric: true, cell: (row) => bytes(row.stats?.bytes) },
    { label: "Last message", cell: (row) => time(row.stats?.last_time) },
    { label: "Replicas", cell: (row) => replicas(row.stats) },
  ];
</script>

<Loaded {resource}>
  {#snippet content(topic)}
    <Heading title={name} about="Kafka topic">
      <Purge noun="topic" {name} /><Delete noun="topic" {name} loses="partitions and records">
        {#if topic.deletion_warning}<Notice>{capitalize(topic.deletion_warning)}.</Notice>{/if}
      </Delete><EditTopic {topic} /><FlowLink kind="topic" {name} key="example" /><Publish kind="topic" {name} />
    </Heading>
    <Warnings warnings={topic.warnings} />
    <Figures
      figures={{
        Messages: topic.messages,
        Size: bytes(topic.bytes),
        ...(topic.tier && {
          Local: bytes(topic.tier.local_bytes),
          Remote: bytes(topic.tier.remote_bytes),
          "Upload backlog": bytes(topic.tier.backlog_bytes),
        }),
        In: perSecond(resource.rate((data) => data.produced)),
        Partitions: topic.partitions,
        Replicas: topic.replicas,
      }}
    />
    <Charts kind="topic" {name} />
    <Tabs tabs={["Messages", "Partitions", "Groups", "Settings"]}>
      {#snippet panel(tab)}
        {#if tab === "Messages"}<Browser kind="topic" {name} />
        {:else if tab === "Partitions"}<Card title="Partitions">
            {#snippet tools()}<AddPartitions {topic} />{/snippet}<Table rows={topic.partition_list} {columns} />
          </Card>
        {:else if tab === "Groups"}<GroupList topic={name} />
        {:else if Object.keys(topic.settings).length}<Card title="Changed from the defaults">
            <Facts facts={topic.settings} />
          </Card>
        {:else}<div class="card"><Empty icon="check" title="All settings have their defaults" /></div>{/if}
      {/snippet}
    </Tabs>
  {/snippet}
</Loaded>
