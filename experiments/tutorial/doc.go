// Package tutorial has only tests. They run the commands of docs/tutorial.md in a lab, with a cloud image that they
// build as vendors do, and with the real ssh and rsync.
//
// With -again, the tutorial's saved image boots, too, under UEFI and with a user and user data. TestLong_SavedImage
// does that without the tutorial.
package tutorial
