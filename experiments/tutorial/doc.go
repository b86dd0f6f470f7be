// Package tutorial has only tests. They follow the tutorials in a lab: they run each command that a page shows behind a
// prompt, and write each file that it introduces with "Save this as". A command must succeed, unless the page goes on
// to show its status with "echo $?". The reader of the campaign and of the first part of docs/tutorial.md is an
// ordinary user on a workstation where nothing is configured. The tests of that user's own lab are here, too. The
// other pages run in root's lab.
//
// The second part of docs/tutorial.md runs with the real ssh and rsync, an image that the test builds from the packages
// of Debian's cloud image, and a mirror of its own. Then the test boots the tutorial's saved image from a larger disk,
// under UEFI and with a user and user data, and reboots it.
//
// TestLogins in experiments/trials asks the same of a small guest without cloud-init.
package tutorial
