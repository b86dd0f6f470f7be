package main

import (
	"testing"

	"fermata/protocol/mustrun"
)

// TestLong_ContainerDemo is "make demo-container". It takes about 3 minutes.
func TestLong_ContainerDemo(t *testing.T) { passes(t) }

// TestLong_ContainerMPICH is the same with MPICH, in an image that has no ssh either. It takes about 3 minutes.
func TestLong_ContainerMPICH(t *testing.T) { passes(t, "-mpich") }

func passes(t *testing.T, args ...string) {
	mustrun.Need(t, mustrun.QEMU, mustrun.NetNS, mustrun.GuestImage)
	if err := run(t.Context(), append(args, "-guest-dir", mustrun.GuestDir(t)), t.Output(), t.Output()); err != nil {
		t.Fatal(err)
	}
}
