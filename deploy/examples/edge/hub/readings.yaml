# READINGS copies the leaf's stream, and republishes each reading once. The topic captures the new subject, because
# capturing sensors.> would also take the live copy that crosses the link.
streams:
  - name: READINGS
    sources: [{ name: BUFFER, domain: edge }]
    republish: { src: sensors.>, dest: readings.> }
    max_age: 1h

topics:
  - name: readings
    partitions: 3
    config: { mainstem.from: "readings.{key}.>" }
