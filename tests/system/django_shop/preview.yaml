services:
  web:
    environment: {STAGE: preview}
    deploy: {replicas: 1}
    x-fairway:
      http: {routes: !override [{hosts: pr-7.shop.test}]}
