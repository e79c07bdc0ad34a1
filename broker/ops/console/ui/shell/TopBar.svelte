<script lang="ts">
  import Icon from "../components/Icon.svelte";
  import Value from "../components/Value.svelte";
  import { badge } from "../lib/cells";
  import { plural } from "../lib/format";
  import { live } from "../lib/live.svelte";
  import { preferences } from "../lib/preferences.svelte";
  import { href } from "../lib/route.svelte";
  import { getMonitor } from "../overview/monitor.svelte";
  import Palette from "./Palette.svelte";

  const { overview } = getMonitor();
  let searching = $state(false);

  const health = $derived.by(() => {
    if (overview.error) return badge("Status unknown", "critical");
    if (!overview.data) return badge("Connecting");
    const { alarms } = overview.data;
    return alarms[0] ? badge(plural(alarms.length, "alarm"), alarms[0].severity) : badge("No alarms", "good");
  });

  function onkeydown(event: KeyboardEvent) {
    if (event.key === "k" && (event.ctrlKey || event.metaKey)) {
      event.preventDefault();
      searching = true;
    }
  }
</script>

<svelte:window {onkeydown} />
<header class="row">
  <button class="search" onclick={() => (searching = true)}>
    <Icon name="search" size={14} />
    <span class="grow">Go to…</span>
    <kbd>Ctrl K</kbd>
  </button>
  <Value cell={{ ...health, href: href("overview") }} />
  <button class="quiet" aria-pressed={live.paused} onclick={() => (live.paused = !live.paused)}>
    <Icon name={live.paused ? "play" : "pause"} size={14} />{live.paused ? "Resume updates" : "Pause updates"}
  </button>
  <select aria-label="Time zone" bind:value={preferences.utc}>
    <option value={false}>Local time</option>
    <option value={true}>UTC</option>
  </select>
  <select aria-label="Theme" bind:value={preferences.theme}>
    <option value="system">Auto theme</option>
    <option value="light">Light</option>
    <option value="dark">Dark</option>
  </select>
</header>
{#if searching}<Palette onclose={() => (searching = false)} />{/if}

<style>
  header {
    padding: 10px min(28px, 3vw);
    border-bottom: 1px solid var(--line);
    background: var(--surface);
  }
  .search {
    width: 16rem;
    margin-right: auto;
    border-color: var(--line);
    background: var(--page);
    color: var(--muted);
    font-weight: 400;
    text-align: left;
  }
  select {
    field-sizing: content;
    padding-inline: 4px;
    border-color: transparent;
    color: var(--muted);
    font-weight: 500;
  }
</style>
