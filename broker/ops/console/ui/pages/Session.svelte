<script lang="ts">
  import Delete from "../actions/Delete.svelte";
  import Disconnect from "../actions/Disconnect.svelte";
  import { api } from "../api/client";
  import type { MqttSession } from "../api/objects";
  import Card from "../components/Card.svelte";
  import Facts from "../components/Facts.svelte";
  import Figures from "../components/Figures.svelte";
  import Heading from "../components/Heading.svelte";
  import Loaded from "../components/Loaded.svelte";
  import Table from "../components/Table.svelte";
  import { code, link, node, type Column } from "../lib/cells";
  import { duration, time } from "../lib/format";
  import { Resource } from "../lib/resource.svelte";
  import { route } from "../lib/route.svelte";
  import { sessionState } from "../lists/states";

  const NEVER = 0xffff_ffff;
  const { name = "" } = route.params;
  const resource = new Resource<MqttSession>(() => api("mqtt/session", { name }));

  const columns: Column<MqttSession["subscription_list"][number]>[] = [
    { label: "Filter", cell: (row) => code(row.filter) },
    { label: "QoS", numeric: true, cell: (row) => row.qos },
  ];
</script>

<Loaded {resource}>
  {#snippet content(session)}
    <Heading title={name} about={["MQTT session", sessionState(session)]}>
      {#if session.connection}<Disconnect id={session.connection} {name} list="sessions" />{/if}
      <Delete noun="session" path="mqtt/session" {name} loses="subscriptions and undelivered messages" />
    </Heading>
    <Figures
      figures={{
        Backlog: session.backlog,
        "In flight": session.inflight,
        Subscriptions: session.subscriptions,
        Expiry: session.expiry_seconds === NEVER ? "Never" : duration(session.expiry_seconds),
      }}
    />
    <div class="columns">
      <Card title="Details">
        <Facts
          facts={{
            Since: time(session.since),
            Connection:
              session.connection &&
              link("connection", session.address || session.connection, { id: session.connection }),
            Version: session.version,
            User: session.user,
            Node: node(session.node),
            "Will topic": code(session.will_topic),
          }}
        />
      </Card>
      <Card title="Subscriptions"><Table rows={session.subscription_list} {columns} /></Card>
    </div>
  {/snippet}
</Loaded>
