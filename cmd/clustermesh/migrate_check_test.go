package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"causeway/cmd/clustermesh/internal/cli"
)

func TestMigrateCheckCommand(t *testing.T) {
	const all, values = "-f ../../k8s/migrate/testdata", "-f ../../k8s/migrate/testdata/values.yaml"
	dir := filepath.Join(t.TempDir(), "east")
	out := " --output-dir " + dir
	for _, tc := range []struct {
		args        string
		code, files int
		want        string
	}{
		{values, cli.ExitOK, 0, "Summary: alongside differs, replace differs"},
		{values + " --plan replace -o json", cli.ExitOK, 0, `"verdict": "differs"`},
		{values + " --plan replace --strict", cli.ExitFailed, 0, "routingMode=native"},
		{values + " --plan other", cli.ExitUsage, 0, "alongside, replace"},
		{values + " --context east", cli.ExitUsage, 0, "instead of a cluster"},
		{values + " -f -" + out, cli.ExitFailed, 0, "No files were written"},
		{all + out, cli.ExitFailed, 5, filepath.Join(dir, "metallb.yaml")},
		{values + out, cli.ExitFailed, 5, "--force"},
		{values + out + " --force", cli.ExitOK, 3, "Written:"},
	} {
		got := runCLI(t, nil, strings.Fields("migrate check "+tc.args)...)
		files, _ := os.ReadDir(dir)
		if got.code != tc.code || len(files) != tc.files || !strings.Contains(got.out+got.err, tc.want) {
			t.Errorf("got %+v and %d files, want %+v", got, len(files), tc)
		}
	}
}
