DROP SCHEMA IF EXISTS rondache_courses CASCADE;
CREATE SCHEMA rondache_courses;

CREATE TABLE courses (id serial PRIMARY KEY, topic text, title text, price int, students int);
CREATE TABLE purchases (customer int, course int REFERENCES courses, PRIMARY KEY (customer, course));

INSERT INTO courses (topic, title, price, students)
SELECT topic, topic || ' ' || kind, 19 + 10 * ((t + k) % 6), 40 + t * k * 37 % 900
FROM unnest(ARRAY['Rust', 'SQL', 'Statistics', 'Photography', 'Spanish', 'Piano', 'Baking', 'Drawing', 'Chess',
                  'Gardening', 'Algebra', 'Writing']) WITH ORDINALITY AS topics (topic, t),
     unnest(ARRAY['for beginners', 'in a weekend', 'by example', 'in depth', 'for teachers', 'every day',
                  'for children', 'at work', 'exercises', 'master class']) WITH ORDINALITY AS kinds (kind, k)
ORDER BY k, t;
