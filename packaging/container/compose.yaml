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
    ports: ["127.0.0.1:9878:9878"]
    volumes: ["data:/var/lib/ozone"]
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    restart: unless-stopped
    stop_grace_period: 6m

volumes:
  data:
