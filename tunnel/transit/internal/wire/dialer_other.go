//go:build !linux

package wire

func tune(uintptr) {}
