// Package tutorial has only a long test. It runs the commands of docs/tutorial.md in a lab, with a cloud image that it
// builds as vendors do, and with the real ssh and rsync. Then it boots the tutorial's saved image under UEFI, with a
// user and user data.
//
// TestLogins in experiments/trials asks the same of a small guest without cloud-init.
package tutorial
