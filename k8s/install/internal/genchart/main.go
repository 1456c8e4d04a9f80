// Command genchart writes the generated files of the Helm chart to a directory.
package main

import (
	"fmt"
	"os"
	"path/filepath"

	"causeway/k8s/install"
)

func main() {
	if len(os.Args) != 2 {
		fmt.Fprintln(os.Stderr, "usage: genchart DIRECTORY")
		os.Exit(2)
	}
	if err := run(os.Args[1]); err != nil {
		fmt.Fprintln(os.Stderr, "genchart:", err)
		os.Exit(1)
	}
}

// run empties the directories that have only generated files, and writes all such files.
func run(dir string) error {
	files, err := install.GeneratedChartFiles()
	if err != nil {
		return err
	}
	for _, generated := range []string{"dashboards", "generated", "templates/generated"} {
		if err := os.RemoveAll(filepath.Join(dir, generated)); err != nil {
			return err
		}
	}

	for name, content := range files {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			return err
		}
		if err := os.WriteFile(path, content, 0o644); err != nil {
			return err
		}
	}
	return nil
}
