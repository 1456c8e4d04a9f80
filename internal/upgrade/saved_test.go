package upgrade_test

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// cluster is the one whose data the releases have saved.
const cluster = "east"

// release is the directory of a release's saved data.
type release string

// eachRelease runs a test for every release that has saved the file.
func eachRelease(t *testing.T, file string, test func(*testing.T, release)) {
	paths, _ := filepath.Glob(filepath.Join("testdata", "*", file)) // The pattern is valid.
	if len(paths) == 0 {
		t.Fatalf("no release has saved %s", file)
	}

	for _, path := range paths {
		dir := strings.TrimSuffix(path, file)
		t.Run(filepath.Base(dir), func(t *testing.T) { test(t, release(dir)) })
	}
}

func (r release) read(t *testing.T, file string) []byte {
	t.Helper()
	data, err := os.ReadFile(filepath.Join(string(r), file))
	if err != nil {
		t.Fatal(err)
	}
	return data
}

// keys returns the release's etcd keys under a prefix, without that.
func (r release) keys(t *testing.T, prefix string) map[string][]byte {
	t.Helper()
	etcd := decode[struct{ Keys []struct{ Key, Text string } }](t, r.read(t, "etcd.json"))

	keys := map[string][]byte{}
	for _, k := range etcd.Keys {
		if key, found := strings.CutPrefix(k.Key, prefix); found {
			keys[key] = []byte(k.Text)
		}
	}
	return keys
}

func decode[T any](t *testing.T, data []byte) T {
	t.Helper()
	var value T
	if err := json.Unmarshal(data, &value); err != nil {
		t.Fatalf("%v in %s", err, data)
	}
	return value
}

func encode(t *testing.T, value any) []byte {
	t.Helper()
	data, err := json.Marshal(value)
	if err != nil {
		t.Fatal(err)
	}
	return data
}
