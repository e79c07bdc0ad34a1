<script lang="ts">
  import Delete from "../actions/Delete.svelte";
  import ResetOffsets from "../actions/ResetOffsets.svelte";
  import { api } from "../api/client";
  import type { Consumer } from "../api/objects";
  import Card from "../components/Card.svelte";
  import Facts from "../components/Facts.svelte";
  import Figures from "../components/Figures.svelte";
  import Heading from "../components/Heading.svelte";
  import Loaded from "../components/Loaded.svelte";
  import PauseConsumer from "../editing/PauseConsumer.svelte";
  import { code, link } from "../lib/cells";
  import { perSecond, time } from "../lib/format";
  import { Resource } from "../lib/resource.svelte";
  import { route } from "../lib/route.svelte";
  import { consumerState } from "../lists/states";

  const { stream = "", name = "" } = route.params;
  const resource = new Resource<Consumer>(() => api("consumer", { stream, name }));
</script>

<Loaded {resource}>
  {#snippet content(consumer)}
    <Heading title={name} about={["JetStream consumer", consumerState(consumer)]}>
      <Delete noun="consumer" {name} params={{ stream }} list="lag" loses="position in the stream" />
      <ResetOffsets target={{ stream, consumer: name }} />
      <PauseConsumer {consumer} />
    </Heading>
    <Figures
      figures={{
        Lag: consumer.lag,
        Unacknowledged: consumer.unacknowledged,
        Redelivered: consumer.redelivered,
        Delivered: perSecond(resource.rate((data) => data.delivered)),
      }}
    />
    <Card title="Details">
      <Facts
        facts={{
          Stream: link("stream", stream),
          Type: `${consumer.durable ? "Durable" : "Ephemeral"}, ${consumer.push ? "push" : "pull"}`,
          Filters: consumer.filters.map(code),
          "Delivered sequence": consumer.delivered_sequence,
          "Ack floor": consumer.ack_floor,
          "Last delivery": time(consumer.last_delivery),
        }}
      />
    </Card>
  {/snippet}
</Loaded>
