-- No table changes. The number keeps earlier releases out, because they would take a tag in a value for a dict.
CREATE OR REPLACE FUNCTION schema_version() RETURNS integer IMMUTABLE RETURN 6;
