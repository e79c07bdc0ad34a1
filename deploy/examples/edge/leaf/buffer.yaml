# A sensor's PUBACK means that its reading is on the leaf's disk. The limit sets the longest outage without loss.
streams:
  - { name: BUFFER, subjects: [sensors.>], max_age: 7d }
