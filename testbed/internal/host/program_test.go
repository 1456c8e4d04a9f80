package host

import (
	"os"
	"path/filepath"
	"testing"
)

func TestPlaceProgram(t *testing.T) {
	dir := t.TempDir()
	program := func(name string, mode os.FileMode) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(name), mode); err != nil {
			t.Fatal(err)
		}
		if err := os.Chmod(path, mode); err != nil { // whatever the umask is
			t.Fatal(err)
		}
		return path
	}
	ours := program("ours", 0o755)
	everybodys := program("everybody's", 0o777)
	placed := filepath.Join(dir, "placed")
	for _, tc := range []struct {
		from   string
		linked bool
	}{{ours, true}, {everybodys, false}} {
		if err := PlaceProgram(tc.from, placed); err != nil {
			t.Fatal(err)
		}
		original, _ := os.Stat(tc.from)
		has, _ := os.Stat(placed)
		if content, err := os.ReadFile(placed); err != nil || string(content) != filepath.Base(tc.from) || os.SameFile(original, has) != tc.linked {
			t.Errorf("%s is placed as %q (%v); a link: %v, want %v", tc.from, content, err, os.SameFile(original, has), tc.linked)
		}
	}
	if content, err := os.ReadFile(ours); err != nil || string(content) != "ours" {
		t.Errorf("a program that was placed and replaced is %q now (%v)", content, err)
	}
}
