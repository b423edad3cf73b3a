insert into seen select record, :'name' from records on conflict do nothing \watch 0.25
