package matrix

import (
	"fmt"
	"os/exec"
	"strings"
	"time"

	"causeway/internal/version"
)

// PageFile is the path of the generated page in the repository.
const PageFile = "docs/use/support.md"

// Run says which code was tested, and when.
type Run struct {
	Version, Commit string
	// Date is the day in UTC, as YYYY-MM-DD.
	Date string
}

// RunOf describes a run of the checkout at root. It fails if that differs from its
// commit in more than the results, because the commit would then not be what was tested.
func RunOf(root string, now time.Time) (Run, error) {
	changes, err := git(root, "status", "--porcelain", "--", ".", ":!"+ResultsFile, ":!"+PageFile)
	if err != nil {
		return Run{}, err
	}
	if changes != "" {
		return Run{}, fmt.Errorf("results are recorded with their commit, so commit or stash these changes first:\n%s", changes)
	}

	commit, err := git(root, "rev-parse", "--short=12", "HEAD")
	if err != nil {
		return Run{}, err
	}
	return Run{Version: version.Number, Commit: commit, Date: now.UTC().Format(time.DateOnly)}, nil
}

func git(root string, args ...string) (string, error) {
	cmd := exec.Command("git", args...)
	cmd.Dir = root
	out, err := cmd.CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("recording results needs git and a clone: git %s: %w: %s", args[0], err, out)
	}
	return strings.TrimSpace(string(out)), nil
}
