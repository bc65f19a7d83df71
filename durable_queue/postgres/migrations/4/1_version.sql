-- No table changes. The number keeps earlier releases out, because this one does not work together with them.
CREATE OR REPLACE FUNCTION schema_version() RETURNS integer IMMUTABLE RETURN 4;
