<script lang="ts">
  import type { EntryKind } from "../api/data";
  import Icon from "../components/Icon.svelte";
  import { href } from "../lib/route.svelte";

  const entry: { kind: EntryKind; name: string; key?: string } = $props();
</script>

<a class="button" href={href("flow", entry)}><Icon name="flow" />Show flow</a>
