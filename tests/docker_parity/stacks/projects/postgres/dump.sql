select pg_sleep(35); -- stands for a large COPY, which takes twice as long as the health check allows
create table records (record text);
