// Package compose proves that a Compose file means the same to Fermata as to Docker. It has only tests.
//
// They run the project in testdata under Docker Compose and under "fermata up", and compare what its programs print.
// Docker's daemon is a private one, in namespaces of its own and without a network. ".ci/install compose" installs it.
package compose
