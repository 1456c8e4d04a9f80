package main

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"causeway/cmd/clustermesh/internal/cli"
)

func TestConnectPrintsManifests(t *testing.T) {
	args := []string{"connect", "--context", "east", "--to", "west", "--endpoints", "192.0.2.1", "--to-endpoints", "west.example.com:7000", "--dry-run"}
	got := runCLI(t, nil, args...)
	secrets := regexp.MustCompile(`sharedSecret: (\S{43,})`).FindAllString(got.out, -1)
	if got.code != cli.ExitOK || len(secrets) != 2 || secrets[0] != secrets[1] || strings.Contains(runCLI(t, nil, args...).out, secrets[0]) {
		t.Fatalf("want one new secret for both clusters: %+v", got)
	}
	dir := t.TempDir()
	got = runCLI(t, nil, append(args, "--output-dir", dir)...)
	text, err := os.ReadFile(filepath.Join(dir, "east", "peering-west.yaml"))
	if err != nil || !strings.Contains(string(text), "name: west\n") || !strings.Contains(string(text), "- west.example.com:7000") || strings.Contains(got.out, "sharedSecret") {
		t.Errorf("east's file: %v\n%s\n%+v", err, text, got)
	}
	for want, bad := range map[string][]string{
		"exists":            append(args[:len(args):len(args)], "--output-dir", dir),
		"require --dry-run": args[:len(args)-1],
		"--cluster-name":    append(args[:len(args):len(args)], "--cluster-name", "East_1"),
	} {
		if got := runCLI(t, nil, bad...); got.code == cli.ExitOK || !strings.Contains(got.err, want) {
			t.Errorf("%q: %+v", bad, got)
		}
	}
}
