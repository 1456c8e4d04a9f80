package main

import (
	"os/exec"
	"path/filepath"
	"strings"
)

// addPrograms copies programs of the host into the guest's PATH, and their shared
// libraries and the test's to where the host has them.
func (m *machine) addPrograms(a *archive) error {
	paths := []string{m.binary}
	for _, name := range m.programs {
		path, err := exec.LookPath(name)
		if err != nil {
			return err
		}
		a.addFile(path, filepath.Base(name))
		paths = append(paths, path)
	}
	added := map[string]bool{"/": true}
	var addDirs func(dir string)
	addDirs = func(dir string) {
		if !added[dir] {
			added[dir] = true
			addDirs(filepath.Dir(dir))
			a.addDir(dir[1:])
		}
	}
	for _, path := range paths {
		out, _ := exec.Command("ldd", path).Output() // It fails for a static binary.
		for library := range strings.FieldsSeq(string(out)) {
			if filepath.IsAbs(library) && !added[library] {
				added[library] = true
				addDirs(filepath.Dir(library))
				a.addFile(library, library[1:])
			}
		}
	}
	return nil
}
