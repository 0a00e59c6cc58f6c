#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Extension {
    #[prost(oneof = "extension::Body", tags = "1, 2, 3")]
    pub body: ::core::option::Option<extension::Body>,
}
pub mod extension {
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Body {
        #[prost(message, tag = "1")]
        CompareRequest(super::CompareRequest),
        #[prost(message, tag = "2")]
        CompareStatus(super::CompareStatus),
        #[prost(message, tag = "3")]
        CompareVerdict(super::CompareVerdict),
    }
}
#[derive(Clone, Copy, PartialEq, ::prost::Message)]
pub struct CompareRequest {
    #[prost(uint64, tag = "1")]
    pub number: u64,
    #[prost(uint64, tag = "2")]
    pub index: u64,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct CompareStatus {
    #[prost(uint64, tag = "1")]
    pub number: u64,
    #[prost(uint32, tag = "2")]
    pub schema: u32,
    #[prost(enumeration = "compare_status::Kind", tag = "3")]
    pub kind: i32,
    #[prost(fixed64, tag = "4")]
    pub digest_high: u64,
    #[prost(fixed64, tag = "5")]
    pub digest_low: u64,
    #[prost(string, tag = "6")]
    pub error: ::prost::alloc::string::String,
}
pub mod compare_status {
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, ::prost::Enumeration)]
    #[repr(i32)]
    pub enum Kind { Unspecified = 0, Pending = 1, Done = 2, Missed = 3, Unsupported = 4, Failed = 5, Recorded = 6 }
}
#[derive(Clone, Copy, PartialEq, ::prost::Message)]
pub struct CompareVerdict {
    #[prost(uint64, tag = "1")]
    pub number: u64,
    #[prost(bool, tag = "2")]
    pub has_diverged: bool,
}
