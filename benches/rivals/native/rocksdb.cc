// SPDX-License-Identifier: Apache-2.0
// RocksDB.
//
// Owns      one database with one column family, and its settings.
// Holds     a close flushes the memtable, as Cairn's close makes a checkpoint.
// Never     turns a sync off.

#include <rocksdb/cache.h>
#include <rocksdb/db.h>
#include <rocksdb/filter_policy.h>
#include <rocksdb/table.h>

#include "worker.h"

constexpr int BLOOM_BITS = 10;

class RocksDb {
public:
    static std::string settings() {
        return "RocksDB " + rocksdb::GetRocksVersionAsString() +
               ", sync writes, 10-bit Bloom filter, block cache, LZ4 with zstd in the last level, "
               "dynamic level sizes; memtable of half the cache when large";
    }

    RocksDb(const std::string& dir, size_t cache_bytes, bool is_large) {
        rocksdb::BlockBasedTableOptions table;
        table.block_cache = rocksdb::NewLRUCache(cache_bytes);
        table.filter_policy.reset(rocksdb::NewBloomFilterPolicy(BLOOM_BITS));
        rocksdb::Options options;
        options.create_if_missing = true;
        options.IncreaseParallelism(std::max(2u, std::thread::hardware_concurrency()));
        options.table_factory.reset(rocksdb::NewBlockBasedTableFactory(table));
        options.compression = rocksdb::kLZ4Compression;
        options.bottommost_compression = rocksdb::kZSTD;
        options.level_compaction_dynamic_level_bytes = true;
        if (is_large) options.write_buffer_size = cache_bytes / 2;
        rocksdb::DB* opened;
        check(rocksdb::DB::Open(options, dir, &opened));
        db.reset(opened);
    }

    ~RocksDb() {
        check(db->Flush({}));
        check(db->Close());
    }

    void commit(const Batch& writes) {
        rocksdb::WriteBatch batch;
        for (const auto& [key, value] : writes) {
            check(value ? batch.Put(key.bytes(), *value) : batch.Delete(key.bytes()));
        }
        rocksdb::WriteOptions options;
        options.sync = true;
        check(db->Write(options, &batch));
    }

    void get(size_t, std::span<const Key> keys, auto see) {
        rocksdb::ReadOptions options = read_options;
        if (keys.size() > 1) options.snapshot = db->GetSnapshot();
        for (const Key& key : keys) {
            rocksdb::PinnableSlice value;
            check(db->Get(options, db->DefaultColumnFamily(), key.bytes(), &value));
            see(key.bytes(), value.ToStringView());
        }
        if (options.snapshot) db->ReleaseSnapshot(options.snapshot);
    }

    void scan(size_t, Bytes from, size_t limit, auto see) {
        const std::unique_ptr<rocksdb::Iterator> cursor(db->NewIterator(read_options));
        cursor->Seek(from);
        for (size_t rows = 0; rows < limit && cursor->Valid(); rows++) {
            see(cursor->key().ToStringView(), cursor->value().ToStringView());
            cursor->Next();
        }
        check(cursor->status());
    }

    void compact() {
        rocksdb::CompactRangeOptions options;
        options.bottommost_level_compaction = rocksdb::BottommostLevelCompaction::kForceOptimized;
        check(db->CompactRange(options, nullptr, nullptr));
    }

private:
    std::unique_ptr<rocksdb::DB> db;
    rocksdb::ReadOptions read_options;

    static void check(const rocksdb::Status& status) {
        if (!status.ok()) require(false, status.ToString());
    }
};

int main(int argc, char** argv) { return Worker<RocksDb>().main(argc, argv); }
