package server

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"causeway/internal/dev/testenv/bubble"
	"causeway/internal/helmvalues"
	"causeway/observe/api"
)

var update = flag.Bool("update", false, "write the statuses that the CLI's tests print")

// TestStatusKeepsItsSavedFields compares the status in each fault with NAME.json, which
// is what 0.6.0 reports. Fields may be added, and nothing else may change.
//
// NAME.current.json has the added fields too. The CLI's TestStatusKeepsItsSavedText prints both.
func TestStatusKeepsItsSavedFields(t *testing.T) {
	for name, inject := range faults {
		t.Run(name, func(t *testing.T) {
			if name == "helm" {
				t.Setenv(helmvalues.DetectedEnv, t.TempDir())
			}

			var body []byte
			bubble.Test(t, func(t *testing.T) {
				n := newFaultyNode(t)
				inject(n)
				_, body = get(t, newHandler(n.Server), "GET", api.PathStatus)
			})
			body = inUTC(body)

			path := filepath.Join("testdata", "status", name)
			if *update {
				if err := os.WriteFile(path+".current.json", body, 0o644); err != nil {
					t.Fatal(err)
				}
			}

			for _, change := range changes("", decode(t, read(t, path+".json")), decode(t, body)) {
				t.Error(change)
			}
			if string(read(t, path+".current.json")) != string(body) {
				t.Errorf("%s.current.json is outdated: run this test with -update", path)
			}
		})
	}
}

// changes lists where got differs from saved, other than by having more fields.
func changes(path string, saved, got any) (all []string) {
	switch saved := saved.(type) {
	case map[string]any:
		fields, _ := got.(map[string]any)
		for name, value := range saved {
			all = append(all, changes(path+"."+name, value, fields[name])...)
		}
	case []any:
		items, isList := got.([]any)
		if !isList || len(items) != len(saved) {
			return []string{fmt.Sprintf("%s is %v, want %v", path, got, saved)}
		}
		for i := range saved {
			all = append(all, changes(fmt.Sprintf("%s[%d]", path, i), saved[i], items[i])...)
		}
	default:
		if got != saved {
			return []string{fmt.Sprintf("%s is %v, want %v", path, got, saved)}
		}
	}
	return all
}

// inUTC makes a JSON text independent of the machine's time zone.
func inUTC(text []byte) []byte {
	return regexp.MustCompile(`\d{4}-\d\d-\d\dT[\d:.]+[-+]\d\d:\d\d`).ReplaceAllFunc(text, func(local []byte) []byte {
		at, _ := time.Parse(time.RFC3339, string(local))
		return at.UTC().AppendFormat(nil, time.RFC3339Nano)
	})
}

func read(t *testing.T, path string) []byte {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return text
}

func decode(t *testing.T, text []byte) (value any) {
	t.Helper()
	if err := json.Unmarshal(text, &value); err != nil {
		t.Fatalf("%v: %s", err, text)
	}
	return value
}
