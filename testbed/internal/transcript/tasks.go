package transcript

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// typed has the names of the tasks that tests type. Those tests are slow, so a
// unit test compares this list with the manual.
var typed = []string{
	"application", "backup", "canary", "connect", "default-deny", "diagnose", "drain", "failover", "gateway",
	"install", "kind", "l7", "scope", "share", "stateful", "traefik", "upgrade", "vm",
}

// Task is the Markdown that a page of docs/use has between these marks, of
// which the second is optional:
//
//	<!-- Steps: NAME -->
//	<!-- Undo: NAME -->
//	<!-- End of steps. -->
type Task struct {
	Steps, Undo string
}

var (
	markedTask = regexp.MustCompile(`(?ms)^<!-- Steps: (\S+) -->\n(.*?)^<!-- End of steps\. -->$`)
	anyMark    = regexp.MustCompile(`<!-- (Steps:|Undo:|End of steps).*`)
)

// Find returns a task from the manual of a checkout.
func Find(checkout, name string) (Task, error) {
	if !slices.Contains(typed, name) {
		return Task{}, fmt.Errorf("the task %s is not listed in transcript.typed", name)
	}

	tasks, err := readTasks(checkout)
	if err != nil {
		return Task{}, err
	}
	task, found := tasks[name]
	if !found {
		return Task{}, fmt.Errorf("no page of docs/use has the mark <!-- Steps: %s -->", name)
	}
	return task, nil
}

// WithoutTasks returns the parts of a page that are outside the marks.
func WithoutTasks(page string) string {
	return markedTask.ReplaceAllString(page, "")
}

func readTasks(checkout string) (map[string]Task, error) {
	files, err := filepath.Glob(filepath.Join(checkout, "docs", "use", "*.md"))
	if err != nil {
		return nil, err
	}

	tasks := map[string]Task{}
	for _, file := range files {
		page, err := os.ReadFile(file)
		if err != nil {
			return nil, err
		}
		if err := addTasks(tasks, string(page)); err != nil {
			return nil, fmt.Errorf("%s: %w", file, err)
		}
	}
	return tasks, nil
}

// addTasks rejects a stray mark, because it would change what a test types.
func addTasks(tasks map[string]Task, page string) error {
	if stray := anyMark.FindString(WithoutTasks(page)); stray != "" {
		return fmt.Errorf("the mark %s has no partner", stray)
	}

	for _, marked := range markedTask.FindAllStringSubmatch(page, -1) {
		name := marked[1]
		if _, taken := tasks[name]; taken {
			return fmt.Errorf("the task %s is marked twice", name)
		}

		steps, undo, _ := strings.Cut(marked[2], "<!-- Undo: "+name+" -->\n")
		if stray := anyMark.FindString(steps + undo); stray != "" {
			return fmt.Errorf("the task %s contains the mark %s", name, stray)
		}
		tasks[name] = Task{Steps: steps, Undo: undo}
	}
	return nil
}
