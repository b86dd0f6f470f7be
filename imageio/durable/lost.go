package durable

import "fermata/imageio/sentinel"

// ErrRecordLost means that a directory has the files of a repository, but not its record.
var ErrRecordLost = sentinel.Mark("the repository has lost its record, as in a purge; run fermata repo repair")

// RecordLost returns an error that reads like ErrRecordLost. It also matches kind, and has its class.
func RecordLost(kind error) error { return recordLost{kind} }

type recordLost struct{ kind error }

func (recordLost) Error() string     { return ErrRecordLost.Error() }
func (e recordLost) Unwrap() []error { return []error{e.kind, ErrRecordLost} }
