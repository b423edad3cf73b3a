create table records (record text);
create table seen (record text, reader text, primary key (record, reader));
