package journal

import "go.etcd.io/bbolt"

// bucketExempt has a key for each cluster of Exempt. Most journals do not have it.
var bucketExempt = []byte("exempt")

// noteExempt records the clusters of a journal whose agent had no allowed_paths. Such an agent stored no
// digests either, so call it before that bucket is created.
func noteExempt(tx *bbolt.Tx) error {
	clusters := tx.Bucket(bucketClusters)
	if clusters == nil || tx.Bucket(bucketDigests) != nil {
		return nil
	}
	exempt, err := tx.CreateBucketIfNotExists(bucketExempt)
	if err != nil {
		return err
	}
	return clusters.ForEach(func(name, _ []byte) error { return exempt.Put(name, []byte("true")) })
}

// Exempt returns the clusters that this node had while its agent let them use files in any directory. It
// includes stopped ones, whose checkpoints need the same files.
func (j *Journal) Exempt() (clusters []string, err error) {
	err = j.db.View(func(tx *bbolt.Tx) error {
		exempt := tx.Bucket(bucketExempt)
		if exempt == nil {
			return nil
		}
		return exempt.ForEach(func(name, _ []byte) error {
			clusters = append(clusters, string(name))
			return nil
		})
	})
	return clusters, err
}
