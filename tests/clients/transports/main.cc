// SPDX-License-Identifier: Apache-2.0
// Does the steps of ../README.md with gRPC for C++.

#include <grpcpp/grpcpp.h>

#include <fstream>
#include <iostream>

#include "etcdserverpb.grpc.pb.h"

using namespace etcdserverpb;
using Channel = std::shared_ptr<grpc::Channel>;

constexpr int kKeys = 40, kRenewals = 3, kTtl = 600;

std::string Key(int i) { return "k/" + std::to_string(100 + i); }

std::string Value(int i) {
  std::string key = Key(i), value;
  for (int n = 0; n <= i % 2 * 200'000; n++) value += key;
  return value;
}

void Check(bool holds, const std::string& what) {
  if (holds) return;
  std::cerr << "wrong " << what << std::endl;
  std::_Exit(1);
}

void Check(const grpc::Status& status) { Check(status.ok(), "status: " + status.error_message()); }

void CheckPair(int i, const mvccpb::KeyValue& kv) { Check(kv.key() == Key(i) && kv.value() == Value(i), Key(i)); }

Channel Connect(std::string target, const char* authority) {
  const std::string scheme = target.substr(0, target.find("//") + 2);
  if (scheme != "unix://") {
    for (size_t at; (at = target.find(scheme)) != std::string::npos;) target.erase(at, scheme.size());
    target = "ipv4:" + target;
  }
  grpc::SslCredentialsOptions tls;
  std::getline(std::ifstream(authority), tls.pem_root_certs, '\0');
  grpc::ChannelArguments arguments;
  arguments.SetMaxReceiveMessageSize(-1);
  arguments.SetLoadBalancingPolicyName("round_robin");
  auto credentials = scheme == "https://" ? grpc::SslCredentials(tls) : grpc::InsecureChannelCredentials();
  return grpc::CreateCustomChannel(target, credentials, arguments);
}

void Put(const Channel& channel, int i) {
  grpc::ClientContext context;
  PutRequest request;
  request.set_key(Key(i));
  request.set_value(Value(i));
  PutResponse answer;
  Check(KV::Stub(channel).Put(&context, request, &answer));
  Check(answer.header().revision() == i + 2, "revision");
}

void List(const Channel& channel) {
  grpc::ClientContext context;
  RangeRequest request;
  request.set_key("k/");
  request.set_range_end("k0");
  RangeResponse answer;
  Check(KV::Stub(channel).Range(&context, request, &answer));
  Check(answer.kvs_size() == kKeys, "count");
  for (int i = 0; i < kKeys; i++) CheckPair(i, answer.kvs(i));
}

void WatchHistory(const Channel& channel) {
  grpc::ClientContext context;
  WatchRequest request;
  request.mutable_create_request()->set_key("k/");
  request.mutable_create_request()->set_range_end("k0");
  request.mutable_create_request()->set_start_revision(2);
  auto stream = Watch::Stub(channel).Watch(&context);
  Check(stream->Write(request), "start of the watch");
  for (int seen = 0; seen <= kKeys;) {
    WatchResponse answer;
    Check(stream->Read(&answer), "end of the watch");
    for (const auto& event : answer.events()) {
      CheckPair(seen++, event.kv());
      if (seen == kKeys) Put(channel, kKeys);
    }
  }
  context.TryCancel();
}

void Renew(const Channel& channel) {
  grpc::ClientContext granting, renewing;
  Lease::Stub stub(channel);
  LeaseGrantRequest grant;
  grant.set_ttl(kTtl);
  LeaseGrantResponse lease;
  Check(stub.LeaseGrant(&granting, grant, &lease));
  LeaseKeepAliveRequest request;
  request.set_id(lease.id());
  auto stream = stub.LeaseKeepAlive(&renewing);
  for (int i = 0; i < kRenewals; i++) {
    LeaseKeepAliveResponse answer;
    Check(stream->Write(request) && stream->Read(&answer) && answer.ttl() == kTtl, "TTL");
  }
  stream->WritesDone();
  Check(stream->Finish());
}

int main(int argc, char** argv) {
  Check(argc == 3, "arguments");
  const Channel channel = Connect(argv[1], argv[2]);
  for (int i = 0; i < kKeys; i++) Put(channel, i);
  std::cout << "ok puts" << std::endl;
  List(channel);
  std::cout << "ok lists" << std::endl;
  WatchHistory(channel);
  std::cout << "ok watches" << std::endl;
  Renew(channel);
  std::cout << "ok leases" << std::endl;
}
