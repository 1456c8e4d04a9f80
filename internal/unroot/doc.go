// Package unroot switches a process from root to another user.
//
// Capabilities and no_new_privs belong to threads, and a Go program with cgo
// cannot change them on all of its threads. There are two ways around that.
// [Exec] changes one thread and restarts the program from it, which leaves no
// privilege. [Switch] keeps the program running, and leaves one capability on
// one thread.
package unroot
