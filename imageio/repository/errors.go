package repository

import (
	"fermata/imageio/catalog"
	"fermata/imageio/damage"
	"fermata/imageio/durable"
	"fermata/imageio/frame"
	"fermata/imageio/packstore"
	"fermata/imageio/sentinel"
)

// Errors that callers can tell apart. Some of them belong to other packages.
var (
	// ErrCorrupt is matched by every damage error.
	ErrCorrupt = damage.ErrCorrupt
	// ErrNewerFormat says that a file was written by a newer version of this program.
	ErrNewerFormat = frame.ErrNewerFormat
	// ErrAway says that the repository is not where it was opened. Its file system may not be
	// mounted any more.
	ErrAway = durable.ErrAway
	// ErrRecordLost says that a repository is there, but its record is not; see RebuildRecord. Such
	// an error also matches ErrAway, ErrNotRepository or ErrExists.
	ErrRecordLost = durable.ErrRecordLost
	// ErrNoHardLinks says that a file system cannot hold a repository.
	ErrNoHardLinks = durable.ErrNoHardLinks
	// ErrMaybeRecorded says that an outcome may have been recorded, or may still appear.
	ErrMaybeRecorded = durable.ErrMaybeRecorded
	// ErrPackMissing says that a pack was swept before a round claimed it. The round must
	// be aborted; the next one stores the pages again.
	ErrPackMissing = packstore.ErrPackMissing
	// ErrNotFound says that there is no such checkpoint.
	ErrNotFound = catalog.ErrNotFound
	// ErrOutcomeDecided is matched by every *DecidedError.
	ErrOutcomeDecided = catalog.ErrOutcomeDecided
	// ErrOwned is matched by every *OwnedError.
	ErrOwned = catalog.ErrOwned

	// ErrNotRepository says that the directory is not a repository.
	ErrNotRepository = sentinel.New("not-found", "not a repository")
	// ErrExists says that the directory is a repository already.
	ErrExists = sentinel.New("exists", "repository exists")
	// ErrBaseGone says that an image cannot be the Base of another one. Its Writer did not
	// finish, it was put through another Repository value, or one of its packs was swept or
	// is damaged. Put the new image without a Base.
	ErrBaseGone = sentinel.New("aborted", "base image is gone")
	// ErrDiverged says that an image differs from its Base where its source has reported no
	// change.
	ErrDiverged = sentinel.New("internal", "differs from its base where no change was reported")
	// ErrKeyMissing says that a repository or an export is encrypted and no key was given.
	ErrKeyMissing = sentinel.New("denied", "is encrypted, and no key was given")
	// ErrWrongKey says that the given key does not open a repository or an export.
	ErrWrongKey = sentinel.New("denied", "wrong key")
	// ErrNotEncrypted says that a key was given for a repository that is not encrypted.
	ErrNotEncrypted = sentinel.New("invalid", "is not encrypted")
	// ErrKeyInUse says that the key to remove is the one that has opened the repository.
	ErrKeyInUse = sentinel.New("invalid", "the repository was opened with this key; open it with another one")
	// ErrClosed says that a Writer has been finished or aborted.
	ErrClosed = sentinel.Mark("writer is closed")
)
