CREATE TABLE texts (
    id bigserial PRIMARY KEY,
    body text NOT NULL,
    words integer,  -- NULL until a worker has counted them
    created timestamptz NOT NULL DEFAULT now()
);
CREATE INDEX texts_waiting ON texts (id) WHERE words IS NULL;
