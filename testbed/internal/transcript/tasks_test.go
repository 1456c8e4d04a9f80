package transcript

import (
	"maps"
	"slices"
	"strings"
	"testing"
)

func TestManualMarksTheTypedTasks(t *testing.T) {
	tasks, err := readTasks("../../..")
	if err != nil {
		t.Fatal(err)
	}

	for _, name := range typed {
		if len(Steps(tasks[name].Steps)) == 0 {
			t.Errorf("no page of docs/use has commands after the mark <!-- Steps: %s -->", name)
		}
	}
	for name := range tasks {
		if !slices.Contains(typed, name) {
			t.Errorf("no test types the task %s", name)
		}
	}
}

const (
	beginA = "<!-- Steps: a -->\n"
	undoA  = "<!-- Undo: a -->\n"
	beginB = "<!-- Steps: b -->\n"
	end    = "<!-- End of steps. -->\n"
)

func TestMarksDivideAPage(t *testing.T) {
	const page = "purpose\n" + beginA + "do a\n" + undoA + "undo a\n" + end + beginB + "do b\n" + end + "limits\n"

	got := map[string]Task{}
	if err := addTasks(got, page); err != nil {
		t.Fatal(err)
	}
	want := map[string]Task{"a": {Steps: "do a\n", Undo: "undo a\n"}, "b": {Steps: "do b\n"}}
	if !maps.Equal(got, want) {
		t.Errorf("got the tasks %q, want %q", got, want)
	}

	if rest := strings.Fields(WithoutTasks(page)); !slices.Equal(rest, []string{"purpose", "limits"}) {
		t.Errorf("the rest of the page is %q", rest)
	}
}

func TestStrayMarksAreRejected(t *testing.T) {
	for name, page := range map[string]string{
		"no end":               beginA + "do a\n",
		"no beginning":         "do a\n" + end,
		"nested":               beginA + beginB + end,
		"twice":                beginA + end + beginA + end,
		"another task's undo":  beginB + undoA + end,
		"undo behind the task": beginA + end + undoA,
	} {
		if err := addTasks(map[string]Task{}, page); err == nil {
			t.Errorf("%s: the page is accepted", name)
		}
	}
}
