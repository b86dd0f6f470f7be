// Package tutorial has only a test. It runs the commands of docs/tutorial.md in a lab, with a cloud image that it
// builds as vendors do, and with the real ssh and rsync.
//
// With -again, it also boots the image that the tutorial has saved, under UEFI and with a user and user data.
package tutorial
