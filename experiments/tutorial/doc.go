// Package tutorial has only a long test. It runs the commands of docs/tutorial.md in a lab, with the real ssh and
// rsync, an image that it builds from the packages of Debian's cloud image, and a mirror of its own. Then it boots the
// tutorial's saved image from a larger disk, under UEFI and with a user and user data, and reboots it.
//
// TestLogins in experiments/trials asks the same of a small guest without cloud-init.
package tutorial
