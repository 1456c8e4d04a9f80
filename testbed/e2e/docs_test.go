package e2e

import (
	"slices"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
)

// The release tier executes parts of the docs. This test needs no test-bed to
// catch an edit that removes one.
func TestDocsMatchReleaseTests(t *testing.T) {
	testenv.Default(t)
	t.Parallel()
	t.Run("rebuild", func(t *testing.T) {
		rebuildSteps(t, "What to save beforehand", 1)
		rebuildSteps(t, "On machines", 4)
		rebuildSteps(t, "With Helm and Peerings", 4)
	})
	t.Run("ports", func(t *testing.T) { documentedPorts(t) })
	t.Run("tutorial", func(t *testing.T) { readTutorial(t) })
	t.Run("test-bed", func(t *testing.T) {
		plain, kubernetes := testbedPage(t)
		commands := strings.Join(slices.Concat(plain, kubernetes), "\n") + "\n"
		for _, o := range slices.Concat(testbedPageOutcomes, kubernetesTestbedPageOutcomes) {
			if !strings.Contains(commands, o.command+"\n") {
				t.Errorf("no command of docs/develop/testbed.md ends with %q", o.command)
			}
		}
	})
	t.Run("guide", func(t *testing.T) {
		for _, task := range slices.Concat(guideTasksOnRealNodes, guideTasks) {
			task.read(t)
		}
		var setup string
		for _, task := range guideSetup {
			steps, _ := task.read(t)
			setup += steps
		}
		for _, command := range commandsIn(t, readPage(t, "../../README.md")) {
			command = strings.TrimSuffix(command, " --mode chained") // The install page has it in a table.
			if strings.HasPrefix(command, "clustermesh ") && !strings.Contains(setup, "\n$ "+command+"\n") {
				t.Errorf("the manual's steps lack the README's command %s", command)
			}
		}
	})
}
