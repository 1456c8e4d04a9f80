package saveddata

import (
	"encoding/json"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"testing"

	"golang.org/x/mod/semver"
)

const dataDir = "../../internal/upgrade/testdata"

// release is the saved data of one release.
type release struct {
	version string
	// files has the contents of its directory, by relative path.
	files map[string][]byte
	etcd  Etcd
}

// versions lists the saved releases, oldest first.
func versions(t *testing.T) []string {
	t.Helper()
	found, err := filepath.Glob(filepath.Join(dataDir, "[0-9]*"))
	if err != nil || len(found) == 0 {
		t.Fatalf("%s has no releases: %v", dataDir, err)
	}

	for i := range found {
		found[i] = filepath.Base(found[i])
	}
	slices.SortFunc(found, func(a, b string) int { return semver.Compare("v"+a, "v"+b) })
	return found
}

func latestVersion(t *testing.T) string {
	all := versions(t)
	return all[len(all)-1]
}

func readRelease(t *testing.T, version string) *release {
	t.Helper()
	r := &release{version: version, files: map[string][]byte{}}
	dir := os.DirFS(filepath.Join(dataDir, version))
	check(t, fs.WalkDir(dir, ".", func(name string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() {
			r.files[name], err = fs.ReadFile(dir, name)
		}
		return err
	}))
	check(t, json.Unmarshal(r.files["etcd.json"], &r.etcd))
	return r
}

// has reports whether the release wrote a file that matches a pattern.
func (r *release) has(pattern string) bool {
	for name := range r.files {
		if matches, _ := path.Match(pattern, name); matches {
			return true
		}
	}
	return false
}

func (r *release) hasNodeCredentials() bool { return r.has("state/credentials/node.pem") }

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func decode(t *testing.T, text []byte) (value any) {
	t.Helper()
	check(t, json.Unmarshal(text, &value))
	return value
}
