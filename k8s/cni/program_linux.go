package cni

import (
	"os"
	"path/filepath"

	"causeway/internal/podend"
	"causeway/internal/version"
)

// NewPlugin returns the plugin that container runtimes call.
func NewPlugin() *Plugin {
	return &Plugin{Version: version.Current(), RetryTimeout: DefaultRetryTimeout, Look: look, Remove: podend.Delete}
}

// RunAs runs the plugin that a program's file is named after, and returns the exit code.
func RunAs(program string) int {
	if filepath.Base(program) == LoopbackName {
		return Loopback{Look: look, Raise: podend.RaiseLoopback}.Run()
	}
	return NewPlugin().Run()
}

func look(netns, name string) (Interface, error) {
	end, err := podend.Look(netns, name)
	return Interface(end), err
}

// ProgramBeside returns the program to install as the plugin, given the clustermesh binary.
// The image, the packages and the archives have a small one beside it, which starts much
// faster. After "go install" of clustermesh alone, that binary serves as the plugin.
func ProgramBeside(clustermesh string) string {
	small := filepath.Join(filepath.Dir(clustermesh), Name)
	if info, err := os.Lstat(small); err == nil && info.Mode().IsRegular() {
		return small
	}
	return clustermesh
}
