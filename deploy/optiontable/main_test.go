package main

import (
	"bytes"
	"os"
	"testing"
)

func TestTableIsCurrent(t *testing.T) {
	want, err := generate("../..")
	if err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile("../../" + tableFile); err != nil || !bytes.Equal(got, want) {
		t.Errorf("%s is outdated (%v): run go tool task gen, and commit the result", tableFile, err)
	}
}
