# Configuration for mainstem.service. `man mainstem.yaml` lists all keys. To apply a change:
#
#   mainstem serve --config /etc/mainstem/mainstem.yaml --check-config && systemctl reload mainstem

data_dir: /var/lib/mainstem

# Authentication. Without users, all protocols listen on loopback only.
# To import users from mosquitto or RabbitMQ, see `mainstem user import` and `mainstem definitions import`.
#auth:
#  users:
#    - name: alice
#      password: s3cret

# By default, logs go to the journal: journalctl -u mainstem
#log:
#  file: /var/log/mainstem/mainstem.log
