// Package catalog records which checkpoints a repository has. It also records which packs
// rounds in flight and restarts need, which damage is known, and which installation owns the
// repository.
//
// Every record is a small file (package durable), and processes keep no other state. So any
// number of processes can use a catalog at a time, on any nodes.
package catalog

import (
	"fmt"
	"path/filepath"

	"fermata/imageio/durable"
	"fermata/imageio/packstore"
	"fermata/imageio/sentinel"
)

var (
	// ErrNotFound says that there is no such checkpoint.
	ErrNotFound = sentinel.New("not-found", "not found")
	// ErrOutcomeDecided is matched by every *DecidedError.
	ErrOutcomeDecided = sentinel.New("exists", "an outcome is final")
)

// Catalog is the catalog of one repository.
//
// Concurrency: all methods may be called from any goroutine.
type Catalog struct {
	LeftBare chan<- struct{} // immutable; gets a value after each bare tombstone, if it has room

	files *durable.Dir     // immutable
	packs *packstore.Store // immutable
}

// New returns the catalog of the repository in files. packs holds the data of its
// checkpoints.
func New(files *durable.Dir, packs *packstore.Store) *Catalog {
	return &Catalog{files: files, packs: packs}
}

// Prepare makes the directories of an empty catalog.
func Prepare(files *durable.Dir) error {
	for _, name := range []string{clusterName, claimsName} {
		if err := files.Mkdir(filepath.Join(files.Path, name)); err != nil {
			return err
		}
	}
	return nil
}

// DecidedError says that an epoch already has another outcome than the requested one.
type DecidedError struct {
	Cluster string
	Epoch   uint64
	Outcome Outcome // the existing one
}

func (e *DecidedError) Error() string {
	return fmt.Sprintf("epoch %s@%d is %s: %s", e.Cluster, e.Epoch, e.Outcome, ErrOutcomeDecided)
}

// FaultClass returns the class of ErrOutcomeDecided.
func (e *DecidedError) FaultClass() string { return "exists" }

// Is makes every DecidedError match ErrOutcomeDecided.
func (e *DecidedError) Is(target error) bool { return target == ErrOutcomeDecided }
