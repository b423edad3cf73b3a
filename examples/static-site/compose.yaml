# Serves the folder `html`. See docs/start/examples.md.
name: static-site
services:
  web:
    image: nginx:1.28-alpine
    volumes: ["./html:/usr/share/nginx/html:ro"]  # with :ro, each host that runs a task gets the files
    deploy: {replicas: 2}
    x-fairway:
      probes:
        ready: {http: {port: 80, path: /}}
      http:
        port: 80
        routes:
          - {hosts: example.com, tls: letsencrypt, compress: true}
          - {hosts: www.example.com, tls: letsencrypt, redirect: {host: example.com, status: 301}}
