package influx

import (
	"cmp"
	"net/url"
	"strings"

	"github.com/cespare/xxhash/v2"

	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/internal/errkind"
)

// maxDatabaseBytes limits the value of the database label, which is copied for each line.
const maxDatabaseBytes = 512

// orgSuffix follows the name of the database label in the label for the organization.
const orgSuffix = "_org"

// database is the destination that the parameters of a write select in InfluxDB.
type database struct {
	hash    uint64 // of the name and the organization
	label   string // the limit influx_db_label
	encoded []byte // the labels for the name and the organization, or nil
}

// reserves reports whether a tag must not become the label with the given name.
func (db *database) reserves(name []byte) bool {
	n := len(db.label)
	return n > 0 && len(name) >= n && string(name[:n]) == db.label && (len(name) == n || string(name[n:]) == orgSuffix)
}

// parseDatabase names a database as InfluxDB 1.8 names buckets: DB/RP, or DB with the default
// retention policy.
func parseDatabase(query url.Values, label string) (database, error) {
	trim := func(name string) string { return strings.TrimSuffix(strings.TrimSuffix(name, "/autogen"), "/") }
	v1, v2 := trim(query.Get("db")+"/"+query.Get("rp")), trim(query.Get("bucket"))
	bucketDB, bucketRP, _ := strings.Cut(v2, "/")
	differs := func(parameter, part string) bool { return cmp.Or(query.Get(parameter), part) != part }
	if v2 != "" && v1 != v2 && (differs("db", bucketDB) || differs("rp", cmp.Or(bucketRP, "autogen"))) {
		return database{}, errkind.New(errkind.Invalid,
			"the parameters db and rp select %.100q, but bucket selects %.100q; set only one of them", v1, v2)
	}

	name, org := cmp.Or(v2, v1), cmp.Or(query.Get("org"), query.Get("orgID"))
	db := database{hash: xxhash.Sum64String(name + "\x00" + org), label: label}
	if label == "" {
		return db, nil
	}
	if n := max(len(name), len(org)); n > maxDatabaseBytes {
		return db, errkind.New(errkind.Invalid, "database or organization name has %d bytes; the maximum is %d",
			n, maxDatabaseBytes)
	}
	if name != "" {
		db.encoded = remotewrite.AppendLabel(db.encoded, label, name)
	}
	if org != "" {
		db.encoded = remotewrite.AppendLabel(db.encoded, label+orgSuffix, org)
	}
	return db, nil
}
