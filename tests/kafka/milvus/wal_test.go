// Runs Milvus's test of a write-ahead log against the Kafka server that -brokers names.
package milvus

import (
	"flag"
	"testing"

	"github.com/milvus-io/milvus/pkg/v2/streaming/util/message"
	"github.com/milvus-io/milvus/pkg/v2/streaming/walimpls"
	_ "github.com/milvus-io/milvus/pkg/v2/streaming/walimpls/impls/kafka"
	"github.com/milvus-io/milvus/pkg/v2/streaming/walimpls/registry"
	"github.com/milvus-io/milvus/pkg/v2/util/paramtable"
)

// Milvus runs its test with this many messages for each term of each channel.
const messages = 100

var brokers = flag.String("brokers", "", "the Kafka server's address")

func TestWriteAheadLog(t *testing.T) {
	if *brokers == "" {
		t.Fatal("name the server with -brokers HOST:PORT")
	}
	// Milvus would otherwise read further settings from etcd and from the environment.
	settings := paramtable.NewBaseTable(paramtable.SkipRemote(true), paramtable.SkipEnv(true))
	paramtable.InitWithBaseTable(settings)
	params := paramtable.Get()
	if err := params.Save(params.KafkaCfg.Address.Key, *brokers); err != nil {
		t.Fatal(err)
	}
	builder := registry.MustGetBuilder(message.WALNameKafka)
	walimpls.NewWALImplsTestFramework(t, messages, builder).Run()
}
