services:
  db:
    image: mariadb
    restart: always
    volumes: ["db_data:/var/lib/mysql"]
    environment: [MYSQL_ROOT_PASSWORD=secret, MYSQL_DATABASE=blog, MYSQL_USER=blog, MYSQL_PASSWORD=secret]
    expose: [3306, 33060]
  wordpress:
    image: wordpress
    restart: always
    ports: ["8003:80"]
    environment: [WORDPRESS_DB_HOST=db, WORDPRESS_DB_USER=blog, WORDPRESS_DB_PASSWORD=secret, WORDPRESS_DB_NAME=blog]
volumes:
  db_data:
