// Command restyle checks three rules of CONTRIBUTING.md that gofmt and staticcheck do not:
// no side effect hides in the header of an if or a switch, && within || has parentheses,
// and independent assignments have their own lines.
//
//	restyle [-w] DIRECTORY
//
// It lists what breaks them, or with -w rewrites the files.
package main

import (
	"flag"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

func main() {
	write := flag.Bool("w", false, "rewrite the files")
	flag.Parse()
	if flag.NArg() != 1 {
		fmt.Fprintln(os.Stderr, "usage: restyle [-w] DIRECTORY")
		os.Exit(2)
	}

	if err := run(flag.Arg(0), *write); err != nil {
		fmt.Fprintln(os.Stderr, "restyle:", err)
		os.Exit(1)
	}
}

func run(root string, write bool) error {
	files, err := goFiles(root)
	if err != nil {
		return err
	}

	total := 0
	for _, file := range files {
		source, err := os.ReadFile(file)
		if err != nil {
			return err
		}
		findings, err := check(file, source)
		if err != nil {
			return err
		}
		if len(findings) == 0 {
			continue
		}

		if write {
			if err := rewrite(file, source); err != nil {
				return err
			}
			continue
		}
		for _, f := range findings {
			fmt.Printf("%s: %s\n", f.position, f.advice)
		}
		total += len(findings)
	}

	if total > 0 {
		return fmt.Errorf("%d findings: go run ./internal/dev/cmd/restyle -w . fixes them", total)
	}
	return nil
}

func rewrite(file string, source []byte) error {
	fixed, err := fix(file, source)
	if err != nil {
		return err
	}
	return os.WriteFile(file, fixed, 0o644)
}

// goFiles includes tests and nested modules.
func goFiles(root string) ([]string, error) {
	var files []string
	err := filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && path != root && isForeign(d.Name()):
			return filepath.SkipDir
		case !d.IsDir() && strings.HasSuffix(path, ".go"):
			files = append(files, path)
		}
		return nil
	})
	return files, err
}

func isForeign(dir string) bool {
	return strings.HasPrefix(dir, ".") || dir == "testdata" || dir == "node_modules"
}
