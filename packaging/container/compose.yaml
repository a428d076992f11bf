# One node, which keeps one copy of the data. See docs/operations/install.md.
name: ozone

services:
  ozone:
    image: localhost/ozone
    pull_policy: never
    build:
      context: ../../dist
      dockerfile: ../packaging/container/Containerfile
    command: [server, --standalone]
    environment:
      OZONE_ROOT_ACCESS_KEY: ${OZONE_ROOT_ACCESS_KEY:?choose an access key}
      OZONE_ROOT_SECRET_KEY: ${OZONE_ROOT_SECRET_KEY:?choose a secret key of 8 to 128 characters}
      # The console has no HTTPS here, so its port is published only on loopback.
      OZONE__CONSOLE__BIND: 0.0.0.0:9888
    ports: ["127.0.0.1:9878:9878", "127.0.0.1:9888:9888"]
    volumes: ["data:/var/lib/ozone"]
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    restart: unless-stopped
    stop_grace_period: 6m

volumes:
  data:
