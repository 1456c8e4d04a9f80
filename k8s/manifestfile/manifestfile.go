// Package manifestfile finds the Kubernetes objects in files, directories, pipes and lists. Every
// command and the agent read manifests through it. It interprets no kind.
package manifestfile

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"causeway/internal/yamlfile"
)

// Input is the content of some files.
type Input struct {
	Items []Item
	// Errors name the malformed input, and Notes that which seems irrelevant.
	Errors, Notes []string
}

// maxErrors is the number of errors that Err lists.
const maxErrors = 10

// Err joins the first errors.
func (in Input) Err() error {
	switch more := len(in.Errors) - maxErrors; {
	case len(in.Errors) == 0:
		return nil
	case more > 0:
		return fmt.Errorf("%s\nand %d more", strings.Join(in.Errors[:maxErrors], "\n"), more)
	}
	return errors.New(strings.Join(in.Errors, "\n"))
}

// Options says how to read.
type Options struct {
	// Stdin is read for the path "-".
	Stdin io.Reader
	// Relevant, if set, matches the documents that matter. A directory may hold other YAML and
	// JSON, so there only these are errors if they are malformed.
	Relevant *regexp.Regexp
	// Progress, if set, is told what is being done.
	Progress func(string)
}

// Read reads files, and directories with those below them. It fails only if a path cannot be read
// or the files are too large. Malformed input is in the result.
func Read(ctx context.Context, paths []string, o Options) (Input, error) {
	files, err := listAll(ctx, paths)
	if err != nil {
		return Input{}, err
	}

	l := loader{relevant: o.Relevant, budget: yamlfile.NewBudget(yamlfile.Large)}
	for i, found := range files {
		before := l.seen + len(l.Errors)
		for _, name := range found {
			if o.Progress != nil {
				o.Progress("reading " + nameOf(name))
			}

			data, err := readFile(name, o.Stdin)
			if err = cmp.Or(ctx.Err(), err); err != nil {
				return Input{}, err
			}

			l.loadFile(nameOf(name), data, name == paths[i])
			if l.budget.IsSpent() {
				return l.Input, nil
			}
		}

		// An empty pipe mostly means that the command before it has failed.
		if l.seen+len(l.Errors) == before {
			l.Errors = append(l.Errors, nameOf(paths[i])+": it has no Kubernetes objects")
		}
	}
	return l.Input, nil
}

// Parse reads the body of a request to an agent, which has tighter limits than files.
func Parse(data []byte) ([]Item, error) {
	if len(data) > yamlfile.Small.Bytes {
		return nil, yamlfile.TooLarge("the input", yamlfile.Small.Bytes)
	}

	l := loader{budget: yamlfile.NewBudget(yamlfile.Small)}
	l.loadFile("", data, true)
	return l.Items, l.Err()
}

func nameOf(path string) string {
	if path == "-" {
		return "stdin"
	}
	return path
}

func readFile(name string, stdin io.Reader) ([]byte, error) {
	if name == "-" {
		return yamlfile.ReadAll(stdin, "stdin", yamlfile.Large.Bytes)
	}
	return yamlfile.ReadFile(name, yamlfile.Large.Bytes)
}

// listAll returns the files of each path. It rejects too much input before any is parsed.
func listAll(ctx context.Context, paths []string) (files [][]string, _ error) {
	var size int64
	for i, path := range paths {
		if path == "-" && slices.Index(paths, "-") != i {
			return nil, errors.New("stdin can be read only once: remove the second -f -")
		}

		found, err := list(ctx, path)
		if err != nil {
			return nil, err
		}
		files = append(files, found)

		for _, name := range found {
			if info, err := os.Stat(name); err == nil && name != "-" {
				size += info.Size()
			}
			if size > int64(yamlfile.Large.Bytes) {
				return nil, yamlfile.TooLarge("the input up to "+name, yamlfile.Large.Bytes)
			}
		}
	}
	return files, nil
}

var extensions = []string{".yaml", ".yml", ".json"}

// list returns a file itself, or the manifests below a directory that are not hidden.
func list(ctx context.Context, path string) (files []string, _ error) {
	if strings.HasPrefix(path, "https://") || strings.HasPrefix(path, "http://") {
		return nil, errors.New("-f does not download URLs: use curl -fsSL URL | clustermesh ... -f -")
	}
	if info, err := os.Stat(path); path == "-" || err != nil || !info.IsDir() {
		return []string{path}, nil
	}

	return listDirectory(ctx, path, map[string]bool{})
}

// listDirectory follows links. visited has the real paths of the directories, which ends loops.
func listDirectory(ctx context.Context, dir string, visited map[string]bool) (files []string, _ error) {
	resolved, err := filepath.EvalSymlinks(dir)
	if err == nil {
		resolved, err = filepath.Abs(resolved)
	}
	err = cmp.Or(ctx.Err(), err)
	if err != nil || visited[resolved] {
		return nil, err
	}
	visited[resolved] = true

	entries, err := os.ReadDir(dir)
	for _, entry := range entries {
		name := filepath.Join(dir, entry.Name())
		info, statErr := os.Stat(name)

		switch {
		case strings.HasPrefix(entry.Name(), "."):
		case statErr == nil && info.IsDir():
			below, err := listDirectory(ctx, name, visited)
			if err != nil {
				return nil, err
			}
			files = append(files, below...)
		case slices.Contains(extensions, strings.ToLower(filepath.Ext(name))) || entry.Name() == "Kustomization":
			files = append(files, name)
		}
	}
	return files, err
}
