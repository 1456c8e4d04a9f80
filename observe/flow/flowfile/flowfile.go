// Package flowfile reads flows from files with one JSON object per line: the output
// of "clustermesh observe -o json", and an agent's export in either format.
//
// This package is not a stable API.
package flowfile

import (
	"bufio"
	"bytes"
	"cmp"
	"compress/gzip"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"

	"causeway/observe/flow"
	"causeway/observe/hubble"
)

// maxLine is the limit of a line in bytes. The states of 10,000 nodes fit.
const maxLine = 4 << 20

var (
	gzipMagic = []byte{0x1f, 0x8b}
	utf8BOM   = []byte("\ufeff")
)

// Read calls yield with each record and notice of a stream, which may be compressed
// with gzip. It yields a joined connection as the records of its ends. An error
// starts with the stream's name and the line.
func Read(name string, r io.Reader, yield func(flow.Item)) error {
	r, err := decompressed(r)
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	lines := bufio.NewScanner(r)
	number := 1
	lines.Buffer(nil, maxLine)
	for ; lines.Scan(); number++ {
		// Concatenated files have a BOM on other lines than the first.
		line := bytes.TrimSpace(bytes.TrimPrefix(lines.Bytes(), utf8BOM))
		if len(line) == 0 {
			continue
		}
		if err := decode(line, yield); err != nil {
			// A read error, such as a truncated archive, has cut this line short.
			return fmt.Errorf("%s:%d: %w", name, number, cmp.Or(lines.Err(), err))
		}
	}
	switch err := lines.Err(); {
	case errors.Is(err, bufio.ErrTooLong):
		return fmt.Errorf("%s:%d: the line is longer than %d MiB; %s", name, number, maxLine>>20, wantLines)
	case err != nil:
		return fmt.Errorf("%s:%d: %w", name, number, err)
	}
	return nil
}

func decompressed(r io.Reader) (io.Reader, error) {
	buffered := bufio.NewReader(r)
	start, err := buffered.Peek(len(gzipMagic))
	switch {
	case err != nil && err != io.EOF:
		return nil, err
	case bytes.Equal(start, gzipMagic):
		return gzip.NewReader(buffered)
	case string(start) == "\xff\xfe" || string(start) == "\xfe\xff":
		return nil, errors.New("the file is in UTF-16: convert it to UTF-8")
	}
	return buffered, nil
}

const wantLines = `want one JSON object per line, as from "clustermesh observe -o json" or a flow export`

// envelope has the fields by which the formats differ. Unknown fields are ignored,
// because a later release may have written them.
type envelope struct {
	flow.Item
	Connection *flow.Connection `json:"connection"`
	// Kind is set in the export format "causeway", whose lines are records.
	Kind flow.Kind `json:"kind"`
	// Hubble's responses have one of these.
	Flow       json.RawMessage `json:"flow"`
	LostEvents json.RawMessage `json:"lost_events"`
	NodeStatus json.RawMessage `json:"node_status"`
}

func decode(line []byte, yield func(flow.Item)) (err error) {
	var e envelope
	if err := json.Unmarshal(line, &e); err != nil {
		return fmt.Errorf("%w; %s", err, wantLines)
	}
	items := []flow.Item{e.Item}
	switch {
	case e.Connection != nil:
		items, err = recordsOf(e.Connection)
	case e.Kind != "":
		err = json.Unmarshal(line, &items[0].Record)
	case e.Flow != nil || e.LostEvents != nil || e.NodeStatus != nil:
		items[0], err = hubble.ParseResponse(line)
	case isEmpty(e.Item):
		err = errors.New("the object is not a flow; " + wantLines)
	}
	for _, item := range items {
		if err == nil && item.Record != nil {
			err = check(item.Record)
		}
		if err == nil && !isEmpty(item) {
			yield(item)
		}
	}
	return err
}

func isEmpty(item flow.Item) bool { return item.Record == nil && item.Lost == nil && item.Nodes == nil }

func recordsOf(c *flow.Connection) (items []flow.Item, err error) {
	for _, r := range []*flow.Record{c.Egress, c.Ingress, c.Drop} {
		if r != nil {
			r.Service = cmp.Or(r.Service, c.Service)
			items = append(items, flow.Item{Record: r})
		}
	}
	if items == nil {
		return nil, errors.New("the connection has none of the fields egress, ingress and drop")
	}
	return items, nil
}

var (
	kinds    = []flow.Kind{flow.KindConnection, flow.KindDrop, flow.KindPolicy, flow.KindDNS, flow.KindRequest}
	verdicts = []flow.Verdict{flow.Forwarded, flow.Dropped, flow.Audited, flow.Redirected}
)

// check rejects a record that cannot be interpreted, and gives both ends a Who.
func check(r *flow.Record) error {
	switch {
	case !slices.Contains(kinds, r.Kind):
		return fmt.Errorf("the record has the unknown kind %.40q; %s", r.Kind, wantLines)
	case !slices.Contains(verdicts, r.Verdict):
		return fmt.Errorf("the record has the unknown verdict %.40q", r.Verdict)
	case r.Time.IsZero():
		return errors.New("the record has no time")
	}
	if _, err := r.Time.MarshalJSON(); err != nil { // such as the offset +24:00
		return errors.New("the record's time is out of range")
	}
	r.Source.Who, r.Destination.Who = cmp.Or(r.Source.Who, &flow.Who{}), cmp.Or(r.Destination.Who, &flow.Who{})
	return nil
}
