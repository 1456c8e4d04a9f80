// Record has a release write its data, and saves that as test data. Run it as root
// when a version is released:
//
//	go run ./testbed/saveddata/record -program ./clustermesh -out internal/upgrade/testdata/VERSION
//
// It uses each feature that the program's help offers. A feature that stores
// something new adds a step to mesh.go, or a flag to install.go.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
)

func main() {
	binary := flag.String("program", "", "the release's clustermesh `binary`")
	chart := flag.String("chart", "deploy/helm/causeway", "the release's Helm chart `directory`")
	out := flag.String("out", "", "the `directory` to write, whose name is the release's version")
	parts := flag.String("parts", "install,chart,mesh", "the `parts` to save")
	flag.Parse()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	err := record(ctx, program(*binary), *chart, *out, strings.Split(*parts, ","))
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "record:", err)
		os.Exit(1)
	}
}

func record(ctx context.Context, p program, chart, out string, parts []string) error {
	if p == "" || out == "" {
		return errors.New("pass -program and -out")
	}

	if slices.Contains(parts, "install") {
		if err := saveInstall(ctx, p, chart, filepath.Join(out, "install")); err != nil {
			return err
		}
	}
	if slices.Contains(parts, "chart") {
		if err := saveChart(chart, filepath.Join(out, "chart")); err != nil {
			return err
		}
	}
	if slices.Contains(parts, "mesh") {
		return saveMesh(ctx, p, out)
	}
	return nil
}

// writeFile writes a file, and creates its directory.
func writeFile(path string, data []byte) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	return os.WriteFile(path, data, 0o644)
}
