# Configuration of a single node that stores its data in /var/lib/duramen. `duramen -help` lists the
# settings. After a change, run `systemctl restart duramen`.
server:
  # On loopback, clients need no token. To serve other hosts, set :9009 before the first start, which
  # then generates tokens. If you change it later, also set auth.credentials_file.
  http_listen_address: 127.0.0.1:9009
