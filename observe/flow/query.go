package flow

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"
)

// MaxQuerySize is the limit of an encoded query, in bytes.
const MaxQuerySize = 64 << 10

// Limits that bound the cost of matching one record.
const (
	maxFilters     = 64
	maxValues      = 1024 // in all filters
	maxValueLength = 1024
	maxProgram     = 20_000 // RE2 instructions in all filters
)

// ErrInvalid is wrapped by the errors about a query or scope.
var ErrInvalid = errors.New("invalid flow query")

// ReadQuery decodes and validates a query in JSON.
func ReadQuery(r io.Reader) (q Query, err error) {
	data, err := io.ReadAll(io.LimitReader(r, MaxQuerySize+1))
	if err != nil {
		return q, fmt.Errorf("reading the flow query: %w", err)
	}
	if err := q.UnmarshalJSON(data); err != nil {
		return Query{}, err
	}
	_, err = q.Compile()
	return q, err
}

// UnmarshalJSON rejects unknown fields, because ignoring a newer client's
// filter would return records that it has excluded.
func (q *Query) UnmarshalJSON(data []byte) error {
	if len(data) > MaxQuerySize {
		return fmt.Errorf("%w: larger than %d bytes; use fewer filters", ErrInvalid, MaxQuerySize)
	}
	type plain Query
	var decoded plain
	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&decoded); err != nil {
		return fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	if _, err := decoder.Token(); err != io.EOF {
		return fmt.Errorf("%w: data after the JSON object", ErrInvalid)
	}
	*q = Query(decoded)
	return nil
}

// Check rejects an unknown scope.
func (s Scope) Check() error {
	if !slices.Contains([]Scope{"", Node, Cluster, Mesh}, s) {
		return fmt.Errorf("%w: scope %q: want node, cluster or mesh", ErrInvalid, s)
	}
	return nil
}

// Matcher applies a query's filters and time range. It is safe for concurrent use.
type Matcher struct {
	include, exclude []conditions
	since, until     time.Time
}

// Compile validates the query. Its errors wrap [ErrInvalid].
func (q Query) Compile() (*Matcher, error) {
	if err := q.Scope.Check(); err != nil {
		return nil, err
	}
	var c compiler
	m := &Matcher{since: q.Since, until: q.Until}
	switch {
	case q.First > 0 && q.Last > 0:
		c.err = errors.New("first and last cannot be combined")
	case q.First > 0 && q.Follow:
		c.err = errors.New("first and follow cannot be combined")
	case !q.Until.IsZero() && q.Until.Before(q.Since):
		c.err = errors.New("until is before since")
	case len(q.Include)+len(q.Exclude) > maxFilters:
		c.err = fmt.Errorf("more than %d filters", maxFilters)
	default:
		for _, f := range q.Include {
			m.include = append(m.include, c.filter(f))
		}
		for _, f := range q.Exclude {
			m.exclude = append(m.exclude, c.filter(f))
		}
	}
	if c.err != nil {
		return nil, fmt.Errorf("%w: %w", ErrInvalid, c.err)
	}
	return m, nil
}

// Match reports whether the query selects r, regardless of First and Last.
func (m *Matcher) Match(r *Record) bool {
	holds := func(c conditions) bool { return c.hold(r) }
	return m.covers(r.Time) &&
		(len(m.include) == 0 || slices.ContainsFunc(m.include, holds)) &&
		!slices.ContainsFunc(m.exclude, holds)
}

func (m *Matcher) covers(t time.Time) bool {
	return !t.Before(m.since) && (m.until.IsZero() || !t.After(m.until))
}
