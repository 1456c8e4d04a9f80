package e2e

import (
	"bytes"
	"encoding/base64"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// Connected clusters share one gossip key. It is stored only in a private file
// on each node.
func TestGossipKeys(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	t.Parallel()
	testenv.Bed(t)
	program, err := realBinary()
	if err != nil {
		t.Fatal(err)
	}
	b := mustUp(t, testbed.Options{Nodes: 1, Binary: program})
	first := map[string]string{}
	for _, cluster := range []string{"east", "west"} {
		file := b.Internals().GossipKey(cluster, "node1")
		fi, err := os.Stat(file)
		if err != nil || fi.Mode().Perm() != 0o600 {
			t.Fatalf("%s: %v, %v", file, fi, err)
		}
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for line := range strings.Lines(string(text)) {
			if raw, err := base64.StdEncoding.DecodeString(strings.TrimSpace(line)); err == nil && len(raw) == 32 {
				first[cluster] = strings.TrimSpace(line)
				break
			}
		}
	}
	if first["east"] == "" || first["east"] != first["west"] {
		t.Error("the clusters do not encrypt with the same key")
	}
	wantSecret(t, b.Dir(), []byte(first["east"]))
}

// wantSecret searches for a key in all command lines and environments, and in
// the test-bed's files other than the key files.
func wantSecret(t *testing.T, dir string, key []byte) {
	t.Helper()
	var files []string
	for _, pattern := range []string{"/proc/[0-9]*/cmdline", "/proc/[0-9]*/environ", dir + "/*", dir + "/*/*", dir + "/*/*/*"} {
		found, err := filepath.Glob(pattern)
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, found...)
	}
	for _, file := range files {
		// Directories and deleted files cannot be read.
		if content, err := os.ReadFile(file); err == nil && bytes.Contains(content, key) && filepath.Base(file) != "gossip.key" {
			t.Errorf("%s shows the gossip key", file)
		}
	}
}
