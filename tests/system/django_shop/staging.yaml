services:
  web:
    environment: {STAGE: staging}
    deploy: {replicas: 1}
    x-fairway:
      http: {routes: !override [{hosts: staging.shop.test}]}
