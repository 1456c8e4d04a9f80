package yamlfile

import (
	"encoding/json"
	"errors"
	"reflect"
	"strings"
	"testing"

	"causeway/internal/dev/testenv/fuzzdoc"
)

// FuzzSettings checks that an error names a line of the file, and that the strict decoder reads
// the accepted settings back. FuzzParse in k8s/manifestfile covers files with many documents.
func FuzzSettings(f *testing.F) {
	fuzzdoc.Run(f, []string{
		"cluster:\n  name: east\n  id: 2\n  cidrs: [10.0.0.0/8]\nlabels: {a.io/b: c}\n",
		"\ufeff# caf\xe9\r\n---\r\nCluster: {name: &n 7}\r\nlabels: {a: *n, <<: {b: true}}\r\n---\r\n",
		"{\"labels\": {},\n\"cluster\": {\"id\": \"2\"}}",
		"cluster:\n  nmae: no\n---\nlabels: [007]",
	}, func(t *testing.T, data []byte) {
		var read settings
		if err := Unmarshal(data, &read); err != nil {
			located, ok := errors.AsType[*Error](err)
			if len(data) <= Small.Bytes && (!ok || located.Line < 1 || located.Line > countLines(data)) {
				t.Errorf("the error names no line of the file: %v", err)
			}
			return
		}

		saved, err := json.Marshal(read)
		if err != nil {
			t.Fatal(err)
		}

		var again settings
		if err := Decode(saved, &again); err != nil || !reflect.DeepEqual(again, read) {
			t.Errorf("%+v is read back as %+v: %v", read, again, err)
		}
	})
}

// countLines includes the line breaks that only YAML has.
func countLines(data []byte) int {
	text := Text(data)
	lines := 1
	for _, lineBreak := range []string{"\n", "\u0085", "\u2028", "\u2029"} {
		lines += strings.Count(text, lineBreak)
	}
	return lines
}

// FuzzDecode checks that the two decoders differ only in unknown keys.
func FuzzDecode(f *testing.F) {
	fuzzdoc.Run(f, []string{
		`{"cluster":{"name":"east","id":2,"cidrs":["10.0.0.0/8"]},"labels":{"a":"b"}}`,
		`{"Cluster":{},"cluster":{"id":256,"other":[1]}}`,
	}, func(t *testing.T, text []byte) {
		var strict, lenient settings
		strictErr := Decode(text, &strict)
		lenientErr := DecodeKnown(text, &lenient)

		if strictErr == nil && (lenientErr != nil || !reflect.DeepEqual(strict, lenient)) {
			t.Errorf("Decode gives %+v, but DecodeKnown %+v: %v", strict, lenient, lenientErr)
		}
		for _, err := range []error{strictErr, lenientErr} {
			if _, ok := errors.AsType[*KeyError](err); err != nil && !ok {
				t.Errorf("the error names no key: %v", err)
			}
		}
	})
}
