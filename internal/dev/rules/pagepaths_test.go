package rules_test

import (
	"bytes"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"causeway/internal/exitmarks"
)

// pagePath matches the path of a page, with an optional heading. The path in a
// URL belongs to another project.
var pagePath = regexp.MustCompile(`(?:^|[^\w/])(?:\.\./)*(docs/[\w/-]+\.md)(?:#([\w-]+))?`)

// TestPagesInSourcesExist checks the pages and headings that messages, comments,
// the chart, alerts, scripts and examples name.
func TestPagesInSourcesExist(t *testing.T) {
	texts := pages(t)
	sources := sourceFiles(t)

	// The datapath's errors put this path together.
	sources["exitmarks.Kernel"] = "docs/use/" + exitmarks.Kernel

	n := 0
	for file, source := range sources {
		for _, m := range pagePath.FindAllStringSubmatch(source, -1) {
			n++
			text, exists := texts[m[1]]
			if !exists {
				t.Errorf("%s names %s, which does not exist", file, m[1])
			} else if m[2] != "" && !slices.Contains(anchors(text), m[2]) {
				t.Errorf("%s names %s#%s, and that page has no such heading", file, m[1], m[2])
			}
		}
	}
	if n < 100 {
		t.Errorf("found only %d paths of pages", n)
	}
}

// sourceFiles returns the text files that name a page, other than pages and tests.
func sourceFiles(t *testing.T) map[string]string {
	t.Helper()

	// Test data has the messages of earlier releases, and the others are not sources.
	skipped := []string{"testdata", "node_modules", ".git", "dist", "site"}

	sources := map[string]string{}
	err := filepath.WalkDir(".", func(file string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && slices.Contains(skipped, entry.Name()):
			return filepath.SkipDir
		case !entry.Type().IsRegular() || strings.HasSuffix(file, ".md") || strings.HasSuffix(file, "_test.go"):
			return nil
		}

		content, err := os.ReadFile(file)
		isText := bytes.IndexByte(content, 0) < 0
		if isText && bytes.Contains(content, []byte("docs/")) {
			sources[file] = string(content)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return sources
}
